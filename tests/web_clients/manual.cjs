// Opens each page of the built manual in headless Chromium, and prints the tables and code blocks that are cut off, as JSON.
// Usage: node manual.cjs CHROMIUM PAGE..., with the packages in $NODE_PATH.
const { pathToFileURL } = require("node:url");
const { chromium } = require("playwright-core");

const [executablePath, ...paths] = process.argv.slice(2);
const OFFLINE = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
const LAPTOP = { width: 1366, height: 768 };

function cutOff() {
  const blocks = [...document.querySelectorAll("article .table-wrapper, article pre")];
  const wide = blocks.filter((block) => block.scrollWidth > block.clientWidth + 1);
  return wide.map((block) => `${block.scrollWidth - block.clientWidth} px: ${block.innerText.trim().slice(0, 50)}`);
}

(async () => {
  const browser = await chromium.launch({ executablePath, args: OFFLINE });
  const page = await browser.newPage({ viewport: LAPTOP });
  const found = {};
  for (const path of paths) {
    await page.goto(pathToFileURL(path).href);
    const blocks = await page.evaluate(cutOff);
    if (blocks.length) found[path] = blocks;
  }
  await browser.close();
  console.log(JSON.stringify(found));
})();
