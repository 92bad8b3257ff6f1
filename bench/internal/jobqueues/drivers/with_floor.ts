// Makes the requests of a round trip to the server in ../floor.go, with nothing but undici.
import { Client } from "undici";
import { handle, isWorker, type Job, serve, settings } from "./driver.js";

const connection = new Client(settings.url);

async function post(path: string, value?: unknown): Promise<unknown> {
  const { body } = await connection.request({ method: "POST", path, body: JSON.stringify(value) });
  return JSON.parse((await body.text()) || "null");
}

if (isWorker) {
  for (let result: unknown; ; ) result = await handle((await post("/claim", result)) as Job, true);
} else {
  await serve({
    version: `Node.js ${process.versions.node}`,
    send: (job) => post("/submit", job),
    async roundTrip(job) {
      await post("/submit", job);
      return { result: await post("/wait") };
    },
    unfinished: async () => 0,
  });
}
