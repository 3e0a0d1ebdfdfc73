// A Greeter of connect-es, below /api. Prints its port. Usage: node connect_server.cjs DESCRIPTOR_SET http|http2
const { readFileSync } = require("node:fs");
const { createFileRegistry, fromBinary } = require("@bufbuild/protobuf");
const { FileDescriptorSetSchema } = require("@bufbuild/protobuf/wkt");
const { Code, ConnectError } = require("@connectrpc/connect");
const { connectNodeAdapter } = require("@connectrpc/connect-node");

const [descriptors, module_] = process.argv.slice(2);
const service = createFileRegistry(fromBinary(FileDescriptorSetSchema, readFileSync(descriptors))).getService("greeter.Greeter");
const routes = (router) => router.service(service, {
  say({ name }, context) {
    context.responseTrailer.set("team", context.requestHeader.get("team"));
    if (!name) throw new ConnectError("100 % leer ü", Code.InvalidArgument);
    return { text: name };
  },
  async *repeat({ name }) {
    yield { text: name };
    throw new ConnectError("enough", Code.OutOfRange);
  },
  async gather(requests) {
    let text = "";
    for await (const { name } of requests) text += name;
    return { text };
  },
});
const server = require(`node:${module_}`).createServer(connectNodeAdapter({ routes, requestPathPrefix: "/api" }));
server.listen(0, "127.0.0.1", () => console.log(server.address().port));
