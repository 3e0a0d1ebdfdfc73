// Renders the common subset of Markdown in proto comments. It creates elements and text nodes, and never parses HTML.
// The page's script follows in the same module, and has element() and text().
const FENCE = /^( *)(`{3,}(?!.*`)|~{3,})/;
const HEADING = /^ {0,3}#{1,6} +(.*?)(?: +#+)?$/;
const QUOTE = /^ {0,3}> ?/;
const ITEM = /^( *)(?:[-+*]|(\d{1,9})[.)]) +(?=\S)/;
const TABLE_RULE = /^(?=.*\|)(?=.*-)[ |:-]+$/;
const LINK_SCHEMES = ["http:", "https:", "mailto:"];
const INLINE = new RegExp(
  [
    /\\(?<escaped>[!-\/:-@\[-`{-~])/,
    /(?<!`)(?<ticks>`+)(?!`)(?<code>.+?)(?<!`)\k<ticks>(?!`)/,
    /!?\[(?<label>[^\[\]]+)\]\((?<target>(?:[^\s()]|\([^\s()]*\))+)(?: +"[^"]*")?\)/,
    // Google's protos refer to declarations as [Book][shop.v1.Book].
    /(?<![\w\]])\[(?<declaration>[^\[\]]+)\]\[(?:[A-Za-z][\w.]*)?\]/,
    /<(?<bracketed>(?:https?|mailto):[^\s<>]+)>/,
    /\b(?<bare>https?:\/\/(?:[^\s<>()"`]|\([^\s<>()]*\))+(?<![.,:;!?'*_]))/,
    // Stricter than CommonMark, which would take the asterisks of shelves/*/books/* for emphasis.
    /(?<=^|[\s(\["])(?<marks>\*{1,3}|_{1,3})(?![\s\/*_])(?<stressed>.+?)(?<![\s\/*_])\k<marks>(?![\p{L}\d*_\/])/u,
  ]
    .map((each) => each.source)
    .join("|"),
  "gu",
);

function hyperlink(target, label) {
  const made = element("a", { href: target, rel: "noreferrer" }, label);
  for (const inner of made.querySelectorAll("a")) inner.replaceWith(...inner.childNodes);
  // The browser parses the URL, so no spelling of javascript: gets past this.
  return LINK_SCHEMES.includes(made.protocol) ? made : undefined;
}

function span({ escaped, code, label, target, declaration, bracketed, bare, marks, stressed }) {
  if (code) return text("code", code.replace(/^ (.+) $/, "$1"));
  if (label) return hyperlink(target, spans(label));
  if (declaration) return spans(declaration);
  if (marks) return marks.length === 3 ? text("em", text("strong", spans(stressed))) : text(marks[1] ? "strong" : "em", spans(stressed));
  return escaped ?? hyperlink(bracketed ?? bare, bracketed ?? bare);
}

function spans(line) {
  const made = [];
  let end = 0;
  for (const found of line.matchAll(INLINE)) {
    made.push(line.slice(end, found.index), span(found.groups) ?? found[0]);
    end = found.index + found[0].length;
  }
  return [made, line.slice(end)];
}

// The functions below remove the lines that they render from `rest`.
function takeWhile(rest, test) {
  const end = rest.findIndex((line, index) => !test(line, index));
  return rest.splice(0, end < 0 ? rest.length : end);
}

const indentOf = (line) => line.search(/\S|$/);
const outdent = (width) => (line) => line.slice(Math.min(width, indentOf(line)));
const codeBlock = (rows, width) => text("pre", text("code", rows.map(outdent(width)).join("\n").trimEnd()));
const startsTable = (rest, index) => rest[index].includes("|") && TABLE_RULE.test(rest[index + 1] ?? "");

function continuesParagraph(rest, index) {
  const item = ITEM.exec(rest[index]);
  // A sentence may wrap before a number such as "404.", so only "1." starts a list.
  const startsBlock = (item && (item[2] ?? "1") === "1") || [FENCE, HEADING, QUOTE].some((each) => each.test(rest[index]));
  return rest[index] && !startsBlock && !startsTable(rest, index);
}

function list(rest) {
  const [, , start] = ITEM.exec(rest[0]);
  const items = [];
  for (let item; (item = ITEM.exec(rest[0] ?? "")) && !item[2] === !start; ) {
    const belongs = (line, index) =>
      !index || !line || indentOf(line) > item[1].length + 1 || (rest[index - 1] && !ITEM.test(line) && continuesParagraph(rest, index));
    const [first, ...more] = takeWhile(rest, belongs);
    items.push(text("li", blocks([first.slice(item[0].length), ...more.map(outdent(item[0].length))])));
  }
  return start ? element("ol", { start }, items) : text("ul", items);
}

function table(rest) {
  const [head, , ...body] = takeWhile(rest, (line) => line.includes("|"));
  const cells = (line) => line.trim().replace(/^\||(?<!\\)\|$/g, "").split(/(?<!\\)\|/);
  const row = (tag, line) => text("tr", cells(line).map((cell) => text(tag, spans(cell.trim().replaceAll("\\|", "|")))));
  return text("table", row("th", head), body.map((line) => row("td", line)));
}

function block(rest) {
  const [first] = rest;
  const fence = FENCE.exec(first);
  if (fence) {
    const rows = takeWhile(rest, (line, index) => !index || !line.trim().startsWith(fence[2]));
    rest.shift();
    return codeBlock(rows.slice(1), fence[1].length);
  }
  if (indentOf(first) >= 4) return codeBlock(takeWhile(rest, (line) => !line || indentOf(line) >= 4), 4);
  if (HEADING.test(first)) return text("h4", spans(HEADING.exec(rest.shift())[1]));
  if (QUOTE.test(first)) return text("blockquote", blocks(takeWhile(rest, (line) => QUOTE.test(line)).map((line) => line.replace(QUOTE, ""))));
  if (ITEM.test(first)) return list(rest);
  if (startsTable(rest, 0)) return table(rest);
  const rows = takeWhile(rest, (_, index) => !index || continuesParagraph(rest, index));
  return text("p", spans(rows.map((line) => line.trim()).join(" ")));
}

function blocks(rest) {
  const made = [];
  while (rest.length) made.push(rest[0] ? block(rest) : rest.shift());
  return made;
}

function prose(comment) {
  const rows = String(comment ?? "").split(/\r\n?|\n/);
  return text("div.prose", blocks(rows.map((line) => line.replace(/^\t+/, (tabs) => "    ".repeat(tabs.length)).trimEnd())));
}
