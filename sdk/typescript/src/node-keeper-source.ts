// The program of the thread that node-keeper.ts starts.
//
// It is text, because a bundle has no file to load it from, and bundlers and coverage tools add calls to the source of a function.
// For the same reason it cannot import a package, and signs its one kind of request itself.

/** A slot of the shared table holds the longest receipt with room to spare. */
export const SLOT_BYTES = 256;

export const KEEPER_SOURCE = String.raw`
const builtin = (name) => process.getBuiltinModule("node:" + name);
const MAX_RECEIPTS = 10000;
const MIN_TIMEOUT = 2000;
const MAX_TIMEOUT = 8000;

builtin("worker_threads").parentPort.on("message", (consumer) => {
  consumer.port.on("message", (changes) => Object.assign(consumer, changes));
  void watch(Object.assign(consumer, { table: new ArrayBuffer(0), routes: [], failures: 0 }));
});

// The main thread extends a claim after a third of its time, so a block that is noticed after another third leaves the last one.
async function watch(consumer) {
  const duration = 1000 * consumer.visibilityTimeout;
  let pause = duration / 16;
  while (!consumer.isClosed) {
    await new Promise((resolve) => setTimeout(resolve, pause));
    const beat = new Float64Array(consumer.heartbeat)[0];
    const blockedFor = Date.now() - beat;
    pause = duration / 16;
    if (consumer.isClosed || blockedFor < duration / 4) continue;
    const started = blockedFor < 1000 * consumer.limit ? receiptsOf(consumer, 1) : [];
    const waiting = consumer.excusedAfter === beat ? [] : receiptsOf(consumer, 0);
    const [isKept, isExcused] = await Promise.all([keep(consumer, started), excuse(consumer, waiting)]);
    if (isExcused) consumer.excusedAfter = beat;
    if (isKept && isExcused) pause = duration / 4;
    else consumer.failures++;
  }
}

function receiptsOf(consumer, hasStarted) {
  const table = new Uint8Array(consumer.table);
  const receipts = [];
  for (let offset = 0; offset < table.length; offset += ${SLOT_BYTES}) {
    const length = Atomics.load(table, offset);
    if (length === 0 || Atomics.load(table, offset + 1) !== hasStarted) continue;
    receipts.push(String.fromCharCode(...table.subarray(offset + 2, offset + 2 + length)));
  }
  return receipts;
}

function keep(consumer, receipts) {
  return extend(consumer, receipts, { visibility_timeout: consumer.visibilityTimeout }, (report) => consumer.port.postMessage(report));
}

// An excuse needs a timeout. This is the most that a claim has left, so none is cut short under a handler that is just starting.
function excuse(consumer, receipts) {
  return extend(consumer, receipts, { visibility_timeout: Math.max(0.75 * consumer.visibilityTimeout, 1), count_delivery: false });
}

// Returns false if another attempt should follow soon. It then goes to the next address.
async function extend(consumer, remaining, fields, onExtended) {
  try {
    while (remaining.length > 0) {
      const receipts = remaining.splice(0, MAX_RECEIPTS);
      const sentAt = Date.now();
      const { results } = await post(consumer, JSON.stringify({ receipts, ...fields }));
      onExtended?.({ receipts: receipts.filter((_, i) => !results[i].error), sentAt });
      const failure = results.find(({ error }) => error?.retryable);
      if (failure) throw new Error(failure.error.code);
    }
    return true;
  } catch (error) {
    consumer.port.postMessage({ failure: error instanceof SyntaxError ? "the response is not from Spillway's API" : String(error) });
    return false;
  }
}

// Each request has a new connection, which cannot have died unnoticed.
async function post({ routes, failures, path, agent: agentOptions, visibilityTimeout }, body) {
  const route = routes[failures % routes.length];
  const url = new URL(route.url + path);
  const { Agent, request } = builtin(url.protocol.slice(0, -1));
  const headers = { ...route.headers, ...(route.aws && sign(route.aws, url, body)) };
  const signal = AbortSignal.timeout(Math.ceil(Math.min(Math.max((1000 * visibilityTimeout) / 6, MIN_TIMEOUT), MAX_TIMEOUT)));
  const options = { method: "POST", headers, agent: new Agent(agentOptions), signal };
  const response = await new Promise((resolve, reject) => request(url, options, resolve).on("error", reject).end(body));
  const text = await builtin("stream/consumers").text(response);
  if (response.statusCode !== 200) throw new Error("status " + response.statusCode + " from " + url.origin);
  return JSON.parse(text);
}

// AWS Signature Version 4, for a POST without a query.
function sign({ accessKeyId, secretAccessKey, sessionToken, service, region, clockOffset }, url, body) {
  const { createHash, createHmac } = builtin("crypto");
  const hash = (text) => createHash("sha256").update(text).digest("hex");
  const time = new Date(Date.now() + clockOffset).toISOString().replace(/[-:]|\.\d+/g, "");
  const added = { "x-amz-date": time, ...(sessionToken && { "x-amz-security-token": sessionToken }) };
  const signed = Object.entries({ host: url.host, ...added });
  const names = signed.map(([name]) => name).join(";");
  const path = url.pathname.replace(/[^\w.~\/-]/g, (character) => "%" + character.charCodeAt(0).toString(16).toUpperCase());
  const canonical = ["POST", path, "", ...signed.map((header) => header.join(":")), "", names, hash(body)].join("\n");
  const scope = [time.slice(0, 8), region, service, "aws4_request"];
  const text = ["AWS4-HMAC-SHA256", time, scope.join("/"), hash(canonical)].join("\n");
  const signature = [...scope, text].reduce((key, part) => createHmac("sha256", key).update(part).digest(), "AWS4" + secretAccessKey);
  const fields = ["Credential=" + [accessKeyId, ...scope].join("/"), "SignedHeaders=" + names, "Signature=" + signature.toString("hex")];
  return { ...added, authorization: "AWS4-HMAC-SHA256 " + fields.join(", ") };
}
`;
