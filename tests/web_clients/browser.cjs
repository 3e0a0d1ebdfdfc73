// Runs one scenario in headless Chromium and prints its result as JSON.
// Usage: node browser.cjs CHROMIUM SCENARIO PAGE SERVER ARGUMENT, with the packages in $NODE_PATH.
const { readFileSync } = require("node:fs");
const { buildSync } = require("esbuild");
const { chromium } = require("playwright-core");

const [executablePath, scenario, url, server, argument] = process.argv.slice(2);
const OFFLINE = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];

async function addClients(page) {
  const options = { entryPoints: [`${__dirname}/page.js`], bundle: true, write: false, nodePaths: [process.env.NODE_PATH] };
  await page.addScriptTag({ content: buildSync(options).outputFiles[0].text });
}

const scenarios = {
  async login(page) {
    await page.goto(`${server}/healthz`);
    await page.evaluate(() => { document.cookie = 'odd={"ä": 1}'; });
    await page.goto(`${server}/v1/notes/login`);
    return page.evaluate(async () => ({
      protocol: performance.getEntriesByType("navigation")[0].nextHopProtocol,
      path: location.pathname,
      cookies: (await (await fetch("/v1/notes/me", { method: "POST" })).json()).labels,
      visible: document.cookie.includes("session"),
    }));
  },
  async clients(page) {
    await addClients(page);
    return page.evaluate((given) => callAll(...given), [server, [...readFileSync(argument)]]);
  },
  async foreign(page) {
    await addClients(page);
    return page.evaluate((given) => callAsForeigner(...given), [server, argument]);
  },
  async example(page) {
    await page.getByText("live", { exact: true }).first().waitFor();
    for (const [title, genre] of [["Frankenstein", "Fiction"], ["<b>On the Origin of Species</b>", "Science"]]) {
      await page.getByLabel("Title").fill(title);
      await page.getByLabel("Genre").selectOption({ label: genre });
      await page.getByRole("button").click();
      await page.locator("li", { hasText: title }).waitFor();
      await page.waitForFunction(() => !document.querySelector("input").value);
    }
    await page.getByRole("button").click();
    const error = await page.locator("#error:not(:empty)").textContent();
    await page.screenshot({ path: argument });
    return { error, books: await page.locator("li").evaluateAll((items) => items.map((item) => item.firstChild.data)) };
  },
};

(async () => {
  const browser = await chromium.launch({ executablePath, args: OFFLINE });
  try {
    const page = await browser.newPage({ ignoreHTTPSErrors: true, viewport: { width: 800, height: 480 } });
    await page.goto(`${url}/?server=${server}`);
    console.log(JSON.stringify(await scenarios[scenario](page)));
  } finally {
    await browser.close();
  }
})();
