import type { SnsSubscriber } from "../api/schemas";

/** Names an SNS subscription by its protocol and endpoint, because its own name is only a UUID. */
export const endpointOf = (sns?: SnsSubscriber) => (sns?.protocol === "sqs" ? `sqs:${sns.endpoint}` : sns?.endpoint);
