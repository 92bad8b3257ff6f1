// Any body can be saved whole. These tests also run on two servers with a bucket.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "./support/browser.js";
import { download, region, view, visit } from "./support/page.js";
import { Server } from "./support/server.js";

const ways = {
  directly: async (_, server) => view(server).replace("#/", `#secret=${server.token}`),
  "through spillway console": async (t, server) => (await server.console(t, "--read-only")).url,
};

for (const [way, address] of Object.entries(ways)) {
  test(`downloads: small, large, uploaded and delayed bodies, ${way}`, async (t, open) => {
    const server = await Server.startOrJoinCluster(t);
    const topic = `files-${way.split(" ")[0]}`;
    const bodies = {
      empty: Buffer.alloc(0),
      page: Buffer.from("<!doctype html><script>alert(1)</script>"),
      binary: randomBytes(300),
      large: randomBytes(3 << 20),
      delayed: randomBytes(200_000),
      upload: randomBytes(50_000_000),
    };
    await server.topic(topic, { config: { delays: "allowed", max_message_bytes: 8 << 20 } });
    const ids = {};
    for (const name of ["empty", "page", "binary", "large", "delayed"]) {
      [ids[name]] = await server.produce(topic, [{ body_base64: bodies[name].toString("base64"), delay: name === "delayed" ? 600 : 0 }]);
    }
    await writeFile(join(server.folder, "upload"), bodies.upload);
    await server.shell(`spillway produce ${topic} upload --format raw --by-reference --content-type text/html`);
    ids.upload = (await server.api("GET", `topics/${topic}/messages?newest_first=true&body_bytes=1`)).messages[0].id;

    const page = await open(await address(t, server), { mayRequest: server.bucketUrl });
    const loaded = [];
    page.on("request", (request) => request.resourceType() === "fetch" && loaded.push(request));
    for (const [name, id] of Object.entries(ids)) {
      await visit(page, `topics/${topic}/${name === "delayed" ? "delayed" : "messages"}?id=${id}`, id);
      assert((await download(page, region(page, "Message"))).equals(bodies[name]), `the file differs from the ${name} body`);
      await region(page, "Message").waitFor();
    }
    const sizes = await Promise.all(loaded.map((request) => request.sizes().catch(() => ({ responseBodySize: 0 }))));
    assert(Math.max(...sizes.map((size) => size.responseBodySize)) < 150_000, "a whole body has passed through the page");
  });
}
