// Uses the API page of shop.proto in headless Chromium, and prints what it shows as JSON.
// Usage: node api_page.cjs CHROMIUM SCREENSHOT PATH SERVER, with the packages in $NODE_PATH.
const { readFileSync } = require("node:fs");
const { chromium } = require("playwright-core");

const [executablePath, screenshot, path, server] = process.argv.slice(2);
const OFFLINE = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];

async function use(page) {
  const card = (name) => page.locator(`[id="shop.v1.Shop.${name}"]`);
  const open = (name) => page.locator("nav a", { hasText: name }).click();
  async function send(name, values, status) {
    await open(name);
    for (const [label, value] of Object.entries(values)) await card(name).locator(`label:has(code:text-is("${label}"))`).fill(value);
    await card(name).getByRole("button", { name: "Send" }).click();
    await card(name).locator("output", { hasText: status }).waitFor();
    return card(name).locator(".reply:not(:empty)").textContent();
  }
  const json = async (...given) => JSON.parse(await send(...given));
  const seen = { problems: [] };
  page.on("pageerror", (error) => seen.problems.push(error.message));
  page.on("console", (line) => line.type() === "error" && !line.text().includes("401") && seen.problems.push(line.text()));
  page.on("request", (request) => request.url().startsWith(server) || seen.problems.push(request.url()));
  await page.goto(server + path);
  seen.markdown = await page.locator("main > .prose > *").evaluateAll((all) => all.map((each) => each.outerHTML.replaceAll(' class=""', "")));
  seen.denied = (await json("CreateProduct", {}, "401 ·")).code;
  await page.getByLabel("bearer").fill("t");
  await page.getByLabel("Headers").fill("X-Team: 7");
  seen.created = await json("CreateProduct", { Body: '{"displayName": "<b>Lamp</b> **1**"}' }, "200 ·");
  seen.stressed = await card("CreateProduct").locator(".prose strong").allTextContents();
  seen.live = await json("WatchProducts", { tags: "a\nwait" }, "1 received, streaming");
  await page.evaluate(() => scrollTo(0, 0));
  await page.screenshot({ path: screenshot, fullPage: true });
  await page.getByRole("button", { name: "Stop" }).click();
  await card("WatchProducts").getByLabel("Route").selectOption({ index: 1 });
  await send("WatchProducts", { Body: '{"tags": ["a", "fail"]}' }, "failed: not_found");
  seen.found = await json("Search", { labels: "a=b&c" }, "200 ·");
  await card("Search").getByText("</script><img").waitFor();
  seen.imported = await json("ImportProducts", { Body: '[{"name": "a"}, {"name": "b"}]' }, "ended");
  await open("PutManual");
  await page.locator("[type=file]").setInputFiles({ name: "a.txt", mimeType: "text/plain", buffer: Buffer.from("!") });
  await send("PutManual", { path: "a/b c" }, "6 bytes");
  const [file] = await Promise.all([page.waitForEvent("download"), card("PutManual").getByRole("link").click()]);
  await page.getByRole("searchbox").fill("manuals");
  const filtered = await page.locator("details.card:visible").count();
  return { ...seen, file: readFileSync(await file.path(), "utf8"), filtered, title: await page.title() };
}

(async () => {
  const browser = await chromium.launch({ executablePath, args: OFFLINE });
  try {
    console.log(JSON.stringify(await use(await browser.newPage({ viewport: { width: 1280, height: 800 } }))));
  } finally {
    await browser.close();
  }
})();
