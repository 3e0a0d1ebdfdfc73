// Calls the example service from a page, with connect-web and grpc-web. browser.cjs bundles and runs it.
import { create, createFileRegistry, fromBinary, toBinary } from "@bufbuild/protobuf";
import { FileDescriptorSetSchema } from "@bufbuild/protobuf/wkt";
import { createClient } from "@connectrpc/connect";
import { createConnectTransport, createGrpcWebTransport } from "@connectrpc/connect-web";
import { GrpcWebClientBase, MethodDescriptor, MethodType } from "grpc-web";

function connectWeb(service, transport) {
  const client = createClient(service, transport);
  return {
    call: (name, request) => client[name](request, { headers: { authorization: "Bearer test" }, timeoutMs: 30_000 }),
    async watch(onBook) {
      const abort = new AbortController();
      for await (const book of client.watchBooks({}, { signal: abort.signal })) if (onBook(book)) break;
      abort.abort();
    },
  };
}

function grpcWebText(service, server) {
  const client = new GrpcWebClientBase({ format: "text" });
  function start(name, request, send) {
    const { input, output, name: method, methodKind } = service.method[name];
    const path = `/${service.typeName}/${method}`;
    const kind = methodKind === "unary" ? MethodType.UNARY : MethodType.SERVER_STREAMING;
    const encode = (message) => toBinary(input, create(input, message));
    const descriptor = new MethodDescriptor(path, kind, Object, Object, encode, (data) => fromBinary(output, data));
    return send.call(client, server + path, request, { authorization: "Bearer test" }, descriptor);
  }
  return {
    call: (name, request) => start(name, request, client.unaryCall),
    watch: (onBook) =>
      new Promise((resolve, reject) => {
        const stream = start("watchBooks", {}, client.serverStreaming);
        stream.on("error", reject).on("data", (book) => onBook(book) && (resolve(), stream.cancel()));
      }),
  };
}

async function exercise(name, { call, watch }) {
  const added = await call("addBook", { title: `${name} ä` });
  const read = await call("getBook", { id: added.id });
  const error = await call("getBook", { id: -1 }).catch((error) => [error.code, error.rawMessage ?? error.message]);
  // The second book is added only once the first has arrived, so a buffered stream would never deliver it.
  const streamed = [];
  await watch((book) => {
    if (book.id === added.id) call("addBook", { title: "live" });
    if (book.id >= added.id) streamed.push(book.title);
    return streamed.length === 2;
  });
  return { title: read.title, error, streamed };
}

function library(descriptors) {
  const files = fromBinary(FileDescriptorSetSchema, Uint8Array.from(descriptors));
  return createFileRegistry(files).getService("library.v1.Library");
}

window.callAll = async (baseUrl, descriptors) => {
  const service = library(descriptors);
  const clients = {
    "connect-json": connectWeb(service, createConnectTransport({ baseUrl })),
    "connect-binary-get": connectWeb(service, createConnectTransport({ baseUrl, useBinaryFormat: true, useHttpGet: true })),
    "grpc-web": connectWeb(service, createGrpcWebTransport({ baseUrl })),
    "grpc-web-text": grpcWebText(service, baseUrl),
  };
  const results = {};
  for (const [name, client] of Object.entries(clients)) results[name] = await exercise(name, client);
  const { id } = await clients["grpc-web"].call("addBook", { title: "removed" });
  results.removed = (await fetch(`${baseUrl}/v1/books/${id}`, { method: "DELETE" })).status;
  return results;
};

// What a page of an origin that is not listed can send. Resolves to whether each request was sent.
window.callAsForeigner = (baseUrl, id) => {
  const body = JSON.stringify({ title: "foreign" });
  const requests = [
    ...["/v1/books", "/library.v1.Library/AddBook"].flatMap((path) => [
      [path, { method: "POST", body, headers: { "content-type": "application/json" } }],
      [path, { method: "POST", body, mode: "no-cors" }],
      [path, { method: "POST", body: new Blob([body]), mode: "no-cors" }], // without a content type
    ]),
    [`/library.v1.Library/AddBook?encoding=json&message=${encodeURIComponent(body)}`, { mode: "no-cors" }],
    [`/v1/books/${id}`, { method: "DELETE" }],
  ];
  return Promise.all(requests.map(([path, options]) => fetch(baseUrl + path, options).then(() => true, () => false)));
};
