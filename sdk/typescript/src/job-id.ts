// The ID that a job keeps for life.
import type { Features } from "./features.js";
import type { Strings } from "./platform.js";

export const JOB_ID_HEADER = "spillway-job-id";

type Identified = { id: string; headers?: Strings };

export const jobIdOf = ({ id, headers }: Identified): string => headers?.[JOB_ID_HEADER] || id;

/** Returns the ID for logs, errors and traces. Outside a job queue, a job's ID may name a message of another topic. */
export const reportedId = ({ entry, features }: { entry: Identified; features: Features }): string => (features.jobs ? jobIdOf(entry) : entry.id);
