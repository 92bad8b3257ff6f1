// The SDK under Jest, which loads only CommonJS and runs tests in a realm of their own.
const { once } = require("node:events");
const http = require("node:http");
const net = require("node:net");
const { Client, Consumer, NotFoundError, Producer, Retry } = require("spillway-mq");
const { EnvHttpProxyAgent, fetch } = require("undici");

const { SPILLWAY_ENDPOINT: endpoint, SPILLWAY_TOKEN: token } = process.env;

test("produces and consumes", async () => {
  const client = new Client(endpoint, { token });
  const topic = crypto.randomUUID();
  await expect(client.getTopic(topic)).rejects.toBeInstanceOf(NotFoundError);
  await client.createTopic(topic);
  await client.createSubscription(topic, "s", { ordering: "key", visibility_timeout: 600 });
  const producer = new Producer(client, topic);
  const bodies = ["a", Buffer.alloc(2), new Uint8Array(3), new Blob(["four"]), Buffer.alloc(2 << 20)];
  for (const body of bodies) producer.send(body, { key: "k" });
  await producer.flush();
  await client.call("POST", `/v1/topics/${topic}/seal`);

  const handler = jest.fn().mockRejectedValueOnce(new Retry(0));
  await new Consumer(client, topic, "s", { handler, wait: 0.1, on_failure: () => {} }).run();
  expect(handler.mock.calls.map(([message]) => message.body.length)).toEqual([1, 1, 2, 3, 4, 2 << 20]);
});

test("reaches the server through a proxy, as the README describes", async () => {
  const { host, hostname, port } = new URL(endpoint);
  const tunnels = [];
  const proxy = http.createServer().on("connect", (request, socket) => {
    tunnels.push(request.url);
    socket.write("HTTP/1.1 200 OK\r\n\r\n");
    socket.pipe(net.connect(port, hostname)).pipe(socket);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  const dispatcher = new EnvHttpProxyAgent({ httpProxy: `http://127.0.0.1:${proxy.address().port}`, noProxy: "", proxyTunnel: true });
  try {
    const client = new Client(endpoint, { token, fetch: (url, init) => fetch(url, { ...init, dispatcher }) });
    await client.createTopic(crypto.randomUUID());
    expect(tunnels).toEqual([host]);
  } finally {
    await dispatcher.close();
    proxy.close();
  }
});
