// Runs the built program: servers, their API, and other commands.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { cp, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const binary = process.env.SPILLWAY_BINARY;
// Nothing else is inherited, so that no command finds the developer's own endpoint or credentials.
const environment = { PATH: `${dirname(binary)}:${process.env.PATH}`, AWS_EC2_METADATA_DISABLED: "true" };

/** How long a test waits for something to happen, in milliseconds. Only a failing test waits that long. */
export const patience = Number(process.env.PATIENCE ?? 60_000);

/** The tokens of a server that is started with `tokens: true`, by right. The one named mixed has grants. */
export const tokens = { admin: "a".repeat(32), read: "r".repeat(32), monitor: "m".repeat(32), mixed: "g".repeat(32) };
const grants = { operate: ["orders"], send: ["emails"], monitor: ["emails"], admin: ["tmp.*"] };

const children = new Set();
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
});

/** Calls check until it no longer throws, and returns its result. */
export async function eventually(check) {
  for (const deadline = Date.now() + patience; ; await sleep(100)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/** Starts the program, and waits for a line of its output that matches pattern. It returns the first group as `url`. */
export async function startProgram(args, pattern, { cwd, env } = {}) {
  const child = spawn(binary, args, { cwd, env: { ...environment, ...env }, stdio: ["ignore", "pipe", "pipe"] });
  const ended = once(child, "close").then(() => children.delete(child));
  children.add(child);
  const program = { log: "", stop: () => child.kill("SIGTERM") && ended, reload: () => child.kill("SIGHUP") };
  child.stderr.on("data", (text) => {
    program.log += text;
  });
  for await (const line of createInterface(child.stdout)) {
    program.url = pattern.exec(line)?.[1];
    if (program.url) break;
  }
  child.stdout.resume();
  assert(program.url, `spillway ${args.join(" ")} did not start: ${program.log}`);
  return program;
}

/** A server on a temporary folder and a free loopback port. Its helper methods have all rights. */
export class Server {
  /** Starts a server that is stopped when the test t ends. prepare can fill its folder, and settings add to its configuration. */
  static async start(t, { tokens: withTokens = false, prepare, settings } = {}) {
    const server = new Server();
    server.folder = await mkdtemp(join(tmpdir(), "spillway-console-"));
    server.token = withTokens ? tokens.admin : undefined;
    t.after(async () => {
      await server.stop();
      await rm(server.folder, { recursive: true });
    });
    const config = { data: "data", "webhook-allow": ["127.0.0.1"], "log-level": "warn", ...settings };
    if (withTokens) {
      config.tokens = {};
      for (const [right, token] of Object.entries(tokens)) {
        await writeFile(join(server.folder, right), token, { mode: 0o600 });
        config.tokens[`the-${right}`] = { "token-file": right, ...(right === "mixed" ? { grants } : { rights: [right] }) };
      }
    }
    await writeFile(join(server.folder, "spillway.yaml"), JSON.stringify(config));
    await prepare?.(server.folder);
    await server.resume();
    return server;
  }

  /** Starts a server with tokens, unless the tests run on the servers of cluster_test.go, which they then share. */
  static async startOrJoinCluster(t) {
    const { CLUSTER_URL: url, CLUSTER_TOKEN: token, CLUSTER_BUCKET_URL: bucketUrl } = process.env;
    if (!url) return Server.start(t, { tokens: true });
    const folder = await mkdtemp(join(tmpdir(), "spillway-console-"));
    t.after(() => rm(folder, { recursive: true }));
    return Object.assign(new Server(), { url, token, bucketUrl, folder });
  }

  /** Starts the process. After stop, it uses the same address and data as before. */
  async resume() {
    const listen = this.url ? new URL(this.url).host : "127.0.0.1:0";
    this.program = await startProgram(["serve", "--config", "spillway.yaml", "--listen", listen], /listens on (\S+)/, { cwd: this.folder });
    this.url = this.program.url;
  }

  async stop() {
    await this.program?.stop();
    this.program = undefined;
  }

  /** Returns a second server with a copy of the data, in which messages have the same IDs. */
  async clone(t) {
    await this.stop();
    const copy = await Server.start(t, { prepare: (folder) => cp(join(this.folder, "data"), join(folder, "data"), { recursive: true }) });
    await this.resume();
    return copy;
  }

  /** Calls the API at a path below /v1/, and returns the response's JSON. An error response throws. */
  async api(method, path, body, moreHeaders) {
    const headers = { ...moreHeaders, "Content-Type": "application/json", ...(this.token && { Authorization: `Bearer ${this.token}` }) };
    const response = await fetch(`${this.url}/v1/${path}`, { method, headers, body: body && JSON.stringify(body) });
    const text = await response.text();
    assert(response.ok, `${method} ${path}: ${response.status} ${text}`);
    return text ? JSON.parse(text) : undefined;
  }

  /** Runs a command line in a shell, as a user who has pasted it. A failing command throws. */
  async shell(line) {
    const env = { ...environment, SPILLWAY_ENDPOINT: this.url, SPILLWAY_TOKEN: this.token };
    const running = promisify(execFile)("sh", ["-c", line], { cwd: this.folder, env });
    running.child.stdin.end();
    return (await running).stdout;
  }

  /** Runs a command of the program until the test t ends. */
  background(t, ...args) {
    const env = { ...environment, SPILLWAY_ENDPOINT: this.url, SPILLWAY_TOKEN: this.token };
    const child = spawn(binary, args, { cwd: this.folder, env, stdio: "ignore" });
    children.add(child);
    t.after(() => child.kill("SIGKILL"));
  }

  /** Runs `spillway console` for this server until the test t ends. */
  async console(t, ...flags) {
    const program = await startProgram(["console", "--endpoint", this.url, ...flags], /(http:\S+#secret=\S+)/, {
      env: { SPILLWAY_TOKEN: this.token },
    });
    t.after(program.stop);
    return program;
  }

  /** Creates a topic, and a subscription "workers" if there are settings for one. It returns the IDs of the messages. */
  async topic(name, { config = {}, workers, messages = [] } = {}) {
    await this.api("PUT", `topics/${name}`, config);
    if (workers) await this.api("PUT", `topics/${name}/subscriptions/workers`, workers);
    return messages.length > 0 ? this.produce(name, messages) : [];
  }

  /** Produces messages, given as bodies or as objects of the API, and returns their IDs. */
  async produce(topic, messages) {
    const request = { messages: messages.map((message) => (typeof message === "string" ? { body: message } : message)) };
    const { results } = await this.api("POST", `topics/${topic}/messages`, request);
    return results.map((result) => result.id ?? result.delayed_id ?? assert.fail(result.error.message));
  }

  /** Claims messages from "workers" for an hour. */
  async claim(topic, count, consumer) {
    const request = { max_messages: count, visibility_timeout: 3600 };
    return (await this.api("POST", `topics/${topic}/subscriptions/workers/claims`, request, consumer && { "Spillway-Consumer": consumer }))
      .messages;
  }

  /** Claims messages from "workers", and releases them as failed. */
  async fail(topic, count, release) {
    const receipts = (await this.claim(topic, count)).map((message) => message.receipt);
    assert.equal(receipts.length, count);
    await this.api("POST", `topics/${topic}/subscriptions/workers/release`, { receipts, ...release });
  }

  /** Returns the status of "workers". */
  async status(topic) {
    return (await this.api("GET", `topics/${topic}/subscriptions/workers`)).status;
  }

  /** Returns the bodies of a topic's first messages. */
  async bodies(topic) {
    return (await this.api("GET", `topics/${topic}/messages`)).messages.map((message) => message.body);
  }
}
