// Opens the Python example page in headless Chromium, runs a program in its Pyodide, and prints both results as JSON.
// Usage: node pyodide.cjs CHROMIUM FOLDER PAGE SERVER. FOLDER stands in for Pyodide's CDN and the package index.
const { readFileSync } = require("node:fs");
const { basename } = require("node:path");
const { chromium } = require("playwright-core");

const [executablePath, folder, url, server] = process.argv.slice(2);
const OFFLINE = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];

(async () => {
  const browser = await chromium.launch({ executablePath, args: OFFLINE });
  try {
    const page = await browser.newPage();
    const errors = [];
    page.on("pageerror", (error) => errors.push(error.message));
    page.on("console", (message) => console.error(message.text()));
    setTimeout(() => browser.close(), 140_000).unref(); // a hang then fails with the console's output
    await page.route(/^https:/, (route) => {
      const { pathname } = new URL(route.request().url());
      const contentType = pathname.startsWith("/simple/") ? "application/vnd.pypi.simple.v1+json" : undefined;
      return route.fulfill({ path: `${folder}/${basename(pathname)}`, contentType });
    });
    await page.goto(`${url}/python.html`);
    const shown = await page.locator("#output:not(:empty)").textContent({ timeout: 120_000 });
    if (shown.includes("Traceback")) throw new Error(shown);
    const found = await page.evaluate(async ([program, server]) => {
      const logged = [];
      pyodide.setStderr({ batched: (line) => logged.push(line) });
      await pyodide.runPythonAsync('await micropip.install("protobuf")');
      await pyodide.runPythonAsync(program);
      const calls = JSON.parse(await pyodide.runPythonAsync(`await main("${server}")`));
      return { calls, unsuspendable: pyodide.runPython(`block_without_suspending("${server}")`), logged };
    }, [readFileSync(`${__dirname}/pyodide_calls.py`, "utf8"), server]);
    console.log(JSON.stringify({ shown, errors, ...found }));
  } finally {
    await browser.close();
  }
})();
