// Renders the OpenAPI document of the API page, and sends the reader's requests. All content becomes text nodes.
const source = document.getElementById("openapi");
const api = JSON.parse(source.textContent);
const root = new URL(source.dataset.root, location.origin + location.pathname).href.slice(0, -1);
const JSON_TYPE = "application/json";
const EVENTS = "text/event-stream";
const ENVELOPES = "application/connect+json";
const MAX_MESSAGES = 500; // of a stream, on the screen
const MAX_PREVIEW = 100_000; // characters of a download
const OPEN_PARAMETERS = 6;

function element(selector, properties, ...children) {
  const [tag, ...classes] = selector.split(".");
  const made = Object.assign(document.createElement(tag), properties);
  made.classList.add(...classes);
  made.append(...children.flat(Infinity).filter(Boolean));
  return made;
}

const text = (selector, ...children) => element(selector, {}, children);
const badge = (verb) => element("span", { className: `verb ${verb}` }, verb);
const labelled = (name, hint, input) => text("label", text("code", name), " ", text("small", hint), input);
const lines = (value) => value.split("\n").filter((line) => line.trim());
const utf8 = (value) => new TextEncoder().encode(value);

// The content is built when it is first opened, because messages may be recursive.
function folded(selector, summary, content) {
  const made = text(selector, text("summary", summary));
  made.addEventListener("toggle", () => made.append(text("div", content())), { once: true });
  return made;
}

function download(parts, name) {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  return element("a", { href, download: name }, `Download ${name}`);
}

function pretty(json) {
  try {
    return JSON.stringify(JSON.parse(json), null, 2);
  } catch {
    return json;
  }
}

// --- schemas ---

const resolved = (schema) => (schema.$ref ? (api.components.schemas[schema.$ref.split("/").pop()] ?? {}) : schema);
const elementOf = (schema) => resolved(schema.items ?? schema.additionalProperties ?? schema);

function contentOf(holder) {
  const [type, media] = Object.entries(holder?.content ?? {})[0] ?? [];
  return type && { type, schema: media["x-message"] ?? media.schema ?? {}, raw: ![JSON_TYPE, EVENTS, ENVELOPES].includes(type) };
}

function typeName(schema) {
  if (schema.$ref) return schema.$ref.split(/[./]/).pop().replace(/-patch$/, "");
  if (schema.items) return `${typeName(schema.items)}[]`;
  if (schema.additionalProperties) return `map of ${typeName(schema.additionalProperties)}`;
  return schema.format ?? schema.type ?? "any";
}

function fieldRow(name, schema, required, description) {
  const notes = new Set([required && "REQUIRED", schema.deprecated && "DEPRECATED", ...(schema["x-field-behavior"] ?? [])]);
  const inner = elementOf(schema);
  const head = [
    [text("code", name), " ", text("small", typeName(schema))],
    [...notes].map((note) => note && text("span.note", note.toLowerCase().replaceAll("_", " "))),
    prose(description),
  ];
  return inner.properties || inner.enum ? folded("details.field", head, () => fieldRows(inner)) : text("div.field", head);
}

function fieldRows({ description, properties = {}, required = [], enum: values = [] }) {
  return [
    prose(description),
    values.map((value) => text("div.field", text("code", value))),
    Object.entries(properties).map(([name, each]) => fieldRow(name, each, required.includes(name), each.description)),
  ];
}

function example(given, outer = []) {
  const schema = resolved(given);
  if (schema.enum) return schema.enum[0];
  if (schema.properties && !schema.additionalProperties) {
    if (outer.includes(schema) || outer.length > 2) return undefined;
    const all = Object.entries(schema.properties).filter(([, each]) => !each.readOnly && !each.deprecated);
    const first = (oneof) => all.find(([, each]) => each["x-oneof"] === oneof)[0];
    const chosen = all.filter(([name, each]) => !each["x-oneof"] || first(each["x-oneof"]) === name);
    return Object.fromEntries(chosen.map(([name, each]) => [name, example(each, [...outer, schema])]));
  }
  if (schema.format === "date-time") return new Date().toISOString().replace(/\.\d+/, "");
  if (schema.pattern) return ["0", "0s"].find((each) => new RegExp(schema.pattern).test(each));
  return { string: "", integer: 0, number: 0, boolean: false, array: [], object: {} }[schema.type];
}

function editor(value) {
  const json = JSON.stringify(value ?? {}, null, 2);
  return element("textarea", { value: json, rows: Math.min(14, lines(json).length + 2), spellcheck: false });
}

// --- inputs: each has a view, and applies its value to a request ---

function pair(line, separator) {
  const at = line.indexOf(separator);
  if (at < 1) throw new Error(`Expected NAME${separator}VALUE, not "${line}"`);
  return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
}

function credentialInput([name, scheme]) {
  if (scheme.in === "cookie" || scheme.type === "mutualTLS") return { view: labelled(name, "sent by the browser"), apply() {} };
  const input = element("input", { type: "password", autocomplete: "off" });
  const basic = scheme.scheme?.toLowerCase() === "basic";
  const hint = scheme.in ? `${scheme.in} ${scheme.name}` : basic ? "user:password" : "token for the Authorization header";
  function apply({ headers, query }) {
    if (!input.value) return;
    if (scheme.in) (scheme.in === "query" ? query : headers).set(scheme.name, input.value);
    else if (basic) headers.set("authorization", `Basic ${btoa(String.fromCharCode(...utf8(input.value)))}`);
    else headers.set("authorization", `Bearer ${input.value.replace(/^bearer /i, "")}`);
  }
  return { view: labelled(name, hint, input), apply };
}

function headersInput() {
  const input = element("textarea", { rows: 1, placeholder: "X-Request-Id: 42", spellcheck: false });
  const apply = ({ headers }) => lines(input.value).forEach((line) => headers.set(...pair(line, ":")));
  return { view: labelled("Headers", "one per line, sent with every request", input), apply };
}

function parameterInput(parameter) {
  const { name, content, required = false } = parameter;
  const schema = resolved(parameter.schema ?? {});
  const choices = schema.enum ?? (schema.type === "boolean" && ["true", "false"]);
  const hint = { array: "one value per line", object: "one key=value per line" }[schema.type];
  let input = element(hint ? "textarea" : "input", { placeholder: hint ?? "", spellcheck: false });
  if (choices) input = text("select", [...(required ? [] : [""]), ...choices].map((each) => text("option", each)));
  if (content) input = editor(example(contentOf(parameter).schema));
  input.required = parameter.in === "path" && !parameter["x-segments"];
  function apply(request) {
    const { value } = input;
    if (parameter.in === "path") {
      const segments = parameter["x-segments"] ? value.split("/") : [value];
      if (segments.some((each) => /^\.\.?$/.test(each))) throw new Error(`A browser cannot send "." or ".." in ${name}`);
      request.path = request.path.replace(`/{${name}}`, value && `/${segments.map(encodeURIComponent).join("/")}`);
    } else if (schema.type === "object") {
      for (const [key, each] of lines(value).map((line) => pair(line, "="))) request.query.append(`${name}[${key}]`, each);
    } else if (value) {
      for (const each of hint ? lines(value) : [value]) request[parameter.in === "header" ? "headers" : "query"].append(name, each);
    }
  }
  return { view: labelled(name, parameter.in, input), apply };
}

function envelope(message) {
  const [prefix, data] = [new DataView(new ArrayBuffer(5)), utf8(JSON.stringify(message))];
  prefix.setUint32(1, data.length);
  return [prefix, data];
}

function bodyInput({ type, schema, raw }, verb) {
  // A PATCH changes every field in its body, so it starts without any.
  const sample = verb === "PATCH" && resolved(schema).properties ? {} : example(schema);
  const input = raw ? element("input", { type: "file", required: true }) : editor(type === ENVELOPES ? [sample ?? {}] : sample);
  function apply(request) {
    request.body = raw ? input.files[0] : input.value;
    if (type === ENVELOPES) request.body = new Blob([JSON.parse(input.value)].flat().flatMap(envelope));
    request.headers.set("content-type", (raw && request.body.type) || type);
  }
  return { view: labelled("Body", raw ? "a file" : type === ENVELOPES ? "a JSON array of messages" : "JSON", input), apply };
}

// --- calls ---

async function* chunks(stream) {
  const reader = stream?.getReader();
  for (let next; reader && !(next = await reader.read()).done; ) yield next.value;
}

async function* events(body) {
  let rest = "";
  for await (const chunk of chunks(body.pipeThrough(new TextDecoderStream()))) {
    const blocks = (rest + chunk).split("\n\n");
    rest = blocks.pop();
    for (const fields of blocks.map(lines)) {
      const data = fields.find((line) => line.startsWith("data: "));
      if (data) yield { json: data.slice(6), last: fields.includes("event: end") };
    }
  }
}

async function* envelopes(body) {
  let rest = new Uint8Array();
  for await (const chunk of chunks(body)) {
    rest = new Uint8Array(await new Blob([rest, chunk]).arrayBuffer());
    while (rest.length >= 5) {
      const end = 5 + new DataView(rest.buffer, rest.byteOffset).getUint32(1);
      if (rest.length < end) break;
      yield { json: new TextDecoder().decode(rest.subarray(5, end)), last: Boolean(rest[0] & 2) };
      rest = rest.subarray(end);
    }
  }
}

async function showStream(messages, screen, report) {
  let count = 0;
  report("waiting for messages");
  for await (const { json, last } of messages) {
    const following = screen.scrollTop + screen.clientHeight >= screen.scrollHeight - 4;
    if (!last || json !== "{}") screen.append(`${pretty(json)}\n`);
    if (screen.childNodes.length > MAX_MESSAGES) screen.firstChild.remove();
    if (following) screen.scrollTop = screen.scrollHeight;
    if (last) {
      const { error } = JSON.parse(json);
      return report(`${count} received, ${error ? `failed: ${error.code}` : "ended"}`, Boolean(error));
    }
    report(`${++count} received, streaming`);
  }
  throw new Error("The stream ended without a status");
}

async function showDownload({ body, headers, url }, screen, report) {
  const [parts, decoder] = [[], new TextDecoder()];
  const readable = /^text\/|\b(nd)?json\b|\bxml\b/.test(headers.get("content-type"));
  let size = 0;
  for await (const chunk of chunks(body)) {
    if (readable && size < MAX_PREVIEW) screen.append(decoder.decode(chunk.subarray(0, MAX_PREVIEW), { stream: true }));
    parts.push(chunk);
    report(`${(size += chunk.length)} bytes`);
  }
  const named = /filename="?([^";]+)/.exec(headers.get("content-disposition"))?.[1];
  screen.after(download(parts, named ?? new URL(url).pathname.split("/").pop()));
}

function curl(verb, url, { headers, body }) {
  const quoted = (word) => `'${word.replaceAll("'", "'\\''")}'`;
  return [
    `curl -N ${verb === "HEAD" ? "-I" : `-X ${verb}`} ${quoted(url)}`,
    ...[...headers].map((header) => `-H ${quoted(header.join(": "))}`),
    ...(body ? [body.name ? `--data-binary ${quoted(`@${body.name}`)}` : `--data-raw ${quoted(body)}`] : []),
  ].join(" \\\n  ");
}

async function call(route, inputs, signal, result, setStatus) {
  const request = { path: route.path, query: new URLSearchParams(), headers: new Headers() };
  const reply = contentOf(route.responses[200]);
  if (reply?.type === EVENTS) request.headers.set("accept", EVENTS);
  for (const input of inputs) input.apply(request);
  const url = `${root}${request.path}?${request.query}`.replace(/\?$/, "");
  const screen = text("pre.reply");
  result.append(screen);
  if (reply?.type !== ENVELOPES) result.append(folded("details", "curl", () => text("pre", curl(route.verb, url, request))));
  const started = performance.now();
  const response = await fetch(url, { method: route.verb, headers: request.headers, body: request.body, cache: "no-store", signal });
  const report = (detail, failed = !response.ok) => setStatus(`${response.status} · ${detail}`, failed);
  result.append(folded("details", "Response headers", () => text("pre", [...response.headers].map((each) => `${each.join(": ")}\n`))));
  const type = response.headers.get("content-type") ?? "";
  report(`${Math.round(performance.now() - started)} ms`);
  if (reply?.raw && response.ok) await showDownload(response, screen, report);
  else if (type.startsWith(EVENTS)) await showStream(events(response.body), screen, report);
  else if (type.startsWith(ENVELOPES)) await showStream(envelopes(response.body), screen, report);
  else screen.append(pretty(await response.text()));
}

// --- the page ---

const shortened = (views) => [
  views.slice(0, OPEN_PARAMETERS),
  views.length > OPEN_PARAMETERS && folded("details", `${views.length - OPEN_PARAMETERS} more`, () => views.slice(OPEN_PARAMETERS)),
];

function routeForm(route) {
  const parameters = (route.parameters ?? []).map(parameterInput);
  const body = route.requestBody ? [bodyInput(contentOf(route.requestBody), route.verb)] : [];
  const [send, stop] = [text("button", "Send"), element("button", { type: "button", hidden: true }, "Stop")];
  const [status, result] = [text("output"), text("div")];
  const setStatus = (value, failed) => Object.assign(status, { value, className: failed ? "failed" : "" });
  async function onsubmit(event) {
    event.preventDefault();
    const controller = new AbortController();
    stop.onclick = () => controller.abort();
    [send.disabled, stop.hidden] = [true, false];
    for (const link of result.querySelectorAll("a")) URL.revokeObjectURL(link.href);
    result.replaceChildren();
    setStatus("Sending");
    try {
      await call(route, [...parameters, ...body, ...credentials], controller.signal, result, setStatus);
    } catch (error) {
      setStatus(controller.signal.aborted ? "Stopped" : error.message, !controller.signal.aborted);
    }
    [send.disabled, stop.hidden] = [false, true];
  }
  const views = [shortened(parameters.map((each) => each.view)), body[0]?.view];
  return element("form", { onsubmit }, text("h3", "Try it"), views, send, stop, status, result);
}

function routeReference({ parameters, requestBody, responses }) {
  const row = (each) => fieldRow(each.name, each.schema ?? contentOf(each).schema, each.required, each.description);
  const section = (title, content) =>
    content && [text("h3", `${title}: ${typeName(content.schema)} `, text("small", content.type)), fieldRows(elementOf(content.schema))];
  return text(
    "div",
    parameters && [text("h3", "Parameters"), shortened(parameters.map(row))],
    section("Request", contentOf(requestBody)),
    section("Response", contentOf(responses[200])),
  );
}

function methodCard(id, routes) {
  const [main] = routes;
  const notes = [main["x-streaming"] && `${main["x-streaming"]} stream`, main.deprecated && "deprecated"];
  const head = [badge(main.verb), text("strong", main.summary), text("code", main.path), notes.map((note) => note && text("span.note", note))];
  const card = folded("details.card", head, () => {
    const [panel, views] = [text("div.columns"), []];
    const choice = text("select", routes.map((route) => text("option", `${route.verb} ${route.path}`)));
    choice.onchange = () => {
      const route = routes[choice.selectedIndex];
      panel.querySelector("button[type=button]")?.click();
      panel.replaceChildren(...(views[choice.selectedIndex] ??= [routeReference(route), routeForm(route)]));
    };
    choice.onchange();
    return [prose(main.description), routes.length > 1 && labelled("Route", "", choice), panel];
  });
  card.id = id;
  const link = element("a", { href: `#${id}`, onclick: () => (card.open = true) }, badge(main.verb), main.summary);
  return { card, link, words: [id, main.description, ...routes.map((route) => route.path)].join(" ").toLowerCase() };
}

// Returns the routes of each method of each service, the main route first.
function services() {
  const found = new Map((api.tags ?? []).map(({ name }) => [name, new Map()]));
  for (const [path, item] of Object.entries(api.paths)) {
    for (const [verb, operation] of Object.entries({ ...item, ...item["x-additionalOperations"] })) {
      if (!operation.responses) continue;
      const name = operation.tags?.[0] ?? "Other";
      const id = `${name}.${operation.summary ?? path}`;
      const methods = found.get(name) ?? found.set(name, new Map()).get(name);
      const routes = methods.get(id) ?? methods.set(id, []).get(id);
      routes[operation.operationId === id ? "unshift" : "push"]({ ...operation, path, verb: verb.toUpperCase() });
    }
  }
  return [...found];
}

const credentials = [...Object.entries(api.components.securitySchemes ?? {}).map(credentialInput), headersInput()];
const sections = services().map(([name, routes]) => {
  const methods = [...routes].map((each) => methodCard(...each));
  const comment = api.tags?.find((tag) => tag.name === name)?.description;
  const links = text("div", text("h3", name), methods.map((each) => each.link));
  return { methods, links, cards: text("section", text("h2", name), prose(comment), methods.map((each) => each.card)) };
});

function filter({ target }) {
  for (const { methods, links, cards } of sections) {
    for (const { card, link, words } of methods) card.hidden = link.hidden = !words.includes(target.value.toLowerCase());
    links.hidden = cards.hidden = methods.every(({ card }) => card.hidden);
  }
}

function reveal() {
  const card = document.getElementById(location.hash.slice(1));
  if (card) Object.assign(card, { open: true }).scrollIntoView();
}

document.title = api.info.title;
document.body.append(
  text("nav", element("input", { type: "search", placeholder: "Filter methods", oninput: filter }), sections.map((each) => each.links)),
  text(
    "main",
    text("h1", api.info.title, " ", text("small", api.info.version)),
    prose(api.info.description),
    text("p", text("code", root), " · ", download([JSON.stringify(api, null, 2)], "openapi.json")),
    text("div.card.credentials.columns", credentials.map((each) => each.view)),
    sections.map((each) => each.cards),
  ),
);
addEventListener("hashchange", reveal);
reveal();
