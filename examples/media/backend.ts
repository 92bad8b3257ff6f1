// Serves the page, issues uploads, submits them as jobs, and reports on or cancels those. No file passes through it.
import { readFileSync } from "node:fs";
import { GetSecretValueCommand, SecretsManagerClient } from "@aws-sdk/client-secrets-manager";
import type { APIGatewayProxyEventV2WithJWTAuthorizer as Request, APIGatewayProxyStructuredResultV2 as Response } from "aws-lambda";
import { errors, jwtVerify, SignJWT } from "jose";
import { Client, JobUnknownError, SpillwayError, sigV4, type UploadedObject } from "spillway-mq";

const MAX_BYTES = 2e9;
const { SPILLWAY_ENDPOINT, TICKET_SECRET_ARN, SIGN_IN_URL, CLIENT_ID } = process.env;
const spillway = new Client(SPILLWAY_ENDPOINT, { iam: sigV4(), retry_for: 10 });
const recordings = await spillway.jobQueue("recordings");
const secret = await new SecretsManagerClient().send(new GetSecretValueCommand({ SecretId: TICKET_SECRET_ARN }));
const ticketKey = Buffer.from(secret.SecretString!);

// This function can reach every customer's uploads, so it never takes the name of one from the page. The page gets a signed ticket.
const issue = (customer: string, upload: UploadedObject): Promise<string> =>
  new SignJWT({ upload }).setProtectedHeader({ alg: "HS256" }).setSubject(customer).setExpirationTime("12h").sign(ticketKey);
const redeem = async (customer: string, ticket: string): Promise<UploadedObject> =>
  (await jwtVerify<{ upload: UploadedObject }>(ticket, ticketKey, { subject: customer })).payload.upload;

const respond = (statusCode: number, body: string, type: string): Response => ({ statusCode, body, headers: { "content-type": type } });
const json = (statusCode: number, body: object): Response => respond(statusCode, JSON.stringify(body), "application/json");
const file = (name: string, type: string): Response => respond(200, readFileSync(new URL(name, import.meta.url), "utf8"), type);
const unknownJob = json(404, { message: "you have no such job" });

async function route({ routeKey, requestContext, body }: Request): Promise<Response> {
  if (routeKey === "GET /") return file("index.html", "text/html");
  if (routeKey === "GET /page.js") return file("page.js", "text/javascript");
  if (routeKey === "GET /config") return json(200, { signInUrl: SIGN_IN_URL, clientId: CLIENT_ID });

  const customer = String(requestContext.authorizer.jwt.claims.sub); // API Gateway has verified the token
  const { size, checksum, ticket, id } = JSON.parse(body ?? "") ?? {};
  if (routeKey === "POST /uploads") {
    if (!Number.isInteger(size) || typeof checksum !== "string" || !checksum) return json(400, { message: "size or checksum is missing" });
    if (size < 1) return json(400, { message: "the file is empty" }); // a URL for S3 does not enforce a size of zero
    if (size > MAX_BYTES) return json(413, { message: `a file may have up to ${MAX_BYTES / 1e9} GB` });
    const { name, url, method, headers } = await spillway.createUpload(recordings.name, { size, checksum });
    return json(200, { url, method, headers, ticket: await issue(customer, { name, size, checksum }) });
  }
  if (routeKey === "POST /jobs") {
    const upload = await redeem(customer, ticket);
    // The key is what the limit of two jobs counts. With dedup_id, a repeated request returns the same job.
    return json(200, { id: (await spillway.reference(recordings.name, upload, { key: customer, dedup_id: upload.name })).id });
  }
  if (typeof id !== "string" || !/^[0-9a-z]{16}-\d+$/.test(id)) return unknownJob;
  const job = recordings.job(id);
  const { key, state, phase, progress } = await job.status();
  if (key !== customer) return unknownJob; // the key also says whose job it is
  if (routeKey === "POST /cancel") return json(200, await job.cancel());
  return json(200, { state, phase, progress, report: state === "succeeded" ? (await job.result())?.json() : undefined }); // POST /status
}

export async function handler(request: Request): Promise<Response> {
  return route(request).catch((error: unknown) => {
    if (error instanceof errors.JOSEError) return json(403, { message: "the ticket is invalid, has expired, or is not yours" });
    if (error instanceof JobUnknownError) return unknownJob;
    if (error instanceof SyntaxError) return json(400, { message: "the request is not JSON" });
    const refused = error instanceof SpillwayError && ["invalid_argument", "object_not_found"].includes(error.code);
    if (refused) return json(400, { message: "the file was not stored, or its checksum is invalid" });
    throw error; // Lambda logs it, and API Gateway responds with status 500
  });
}
