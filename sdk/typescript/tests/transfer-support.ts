// What the tests of uploads and downloads share: bodies, files, and a link that records transfers and injects faults.
import { randomBytes } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import type { IncomingMessage } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { Client, type ClientOptions } from "spillway-mq";
import { type Intercept, proxy, token } from "./support.js";

export const MIB = 1 << 20;
/** The smallest body that has three parts or ranges. */
export const threeParts = randomBytes(16 * MIB + 1);
export const onePiece = threeParts.subarray(0, MIB + 1);

/** The build for browsers, which uses only web APIs even in Node.js. */
export const web: typeof import("spillway-mq") = await import(new URL("../index.js", import.meta.resolve("spillway-mq")).href);

export async function tempFolder(t: TestContext): Promise<string> {
  const folder = await mkdtemp(join(tmpdir(), "spillway-test-"));
  t.after(() => rm(folder, { recursive: true }));
  return folder;
}

export async function tempFile(t: TestContext, content: Uint8Array): Promise<string> {
  const path = join(await tempFolder(t), "body");
  await writeFile(path, content);
  return path;
}

/** Responds as S3 does to a request that it rejects. */
export const s3Error = (status: number, code: string): Intercept => (request, response) =>
  request.resume().on("end", () => response.writeHead(status).end(`<Error><Code>${code}</Code><Message>secret</Message></Error>`));

export const disconnect: Intercept = (_request, response) => response.destroy();
export const silence: Intercept = () => {};

/** Passes a request on, and lets `edit` change the body and the headers of its response. */
export const editResponse = (edit: (body: Buffer, upstream: IncomingMessage) => Uint8Array | string): Intercept => (_request, response, forward) =>
  forward(async (upstream) => {
    const body = Buffer.from(edit(await buffer(upstream), upstream));
    delete upstream.headers["transfer-encoding"];
    response.writeHead(upstream.statusCode!, { ...upstream.headers, "content-length": body.length }).end(body);
  });

/**
 * Returns a client behind a proxy. `fault` receives each transfer and its number, counted from 1, and may return what to do in place
 * of forwarding it. `transfers` has the size of each PUT and the range of each GET, and `calls` the bodies of the API's requests.
 */
export async function link(
  t: TestContext,
  fault: (number: number, request: IncomingMessage) => Intercept | false | undefined = () => undefined,
  { api, Class = Client, ...options }: ClientOptions & { api?: (call: any) => Intercept | false | undefined; Class?: typeof Client } = {},
) {
  const transfers: string[] = [];
  const calls: Record<string, any[]> = { uploads: [], references: [], extend: [] };
  const url = await proxy(t, (request, response, forward) => {
    const { method, headers } = request;
    const intercept = request.url!.startsWith("/v1/objects/")
      ? fault(transfers.push(method === "PUT" ? `PUT ${headers["content-length"]}` : `GET ${headers.range?.slice(6)}`), request)
      : api?.(JSON.parse(decodeURIComponent(String(headers["x-call"]))));
    return intercept ? intercept(request, response, forward) : forward();
  });
  const sign = (_method: string, path: string, body = "{}"): Record<string, string> => {
    const action = path.slice(path.lastIndexOf("/") + 1);
    calls[action]?.push(JSON.parse(body));
    return { "x-call": encodeURIComponent(calls[action] ? body : "{}"), "x-fault": action === "claims" ? "by-reference" : "" };
  };
  return { client: new Class(url, { token, sign, on_warning: () => {}, ...options }), transfers, calls };
}
