// The settings that a client takes from the environment.
import type { ClientOptions } from "./connection.js";
import { variable } from "./platform.js";

const DEFAULT_ENDPOINT = "http://127.0.0.1:8080";

export const configuredEndpoint = (): string | undefined => variable("SPILLWAY_ENDPOINT") || undefined;

/** Completes a client that was given no address. The environment's token goes only to the environment's address, for which it was issued. */
export function fromEnvironment(options: ClientOptions): [endpoint: string, options: ClientOptions] {
  const endpoint = configuredEndpoint();
  if (!endpoint) return [DEFAULT_ENDPOINT, options];
  const hasCredentials = options.token !== undefined || options.sign || options.iam;
  return [endpoint, hasCredentials ? options : { ...options, token: variable("SPILLWAY_TOKEN") || undefined }];
}
