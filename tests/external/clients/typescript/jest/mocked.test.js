// A mock of fetch that precedes the package, as one in a setup file does.
globalThis.fetch = jest.fn(async () => Response.json({ mocked: true }));
const { Client } = require("spillway-mq");

test("a mock of fetch gets every request", async () => {
  const client = new Client(process.env.SPILLWAY_ENDPOINT, { retry_for: 0 });
  for (const method of ["GET", "POST"]) expect(await client.call(method, "/")).toEqual({ mocked: true });
});
