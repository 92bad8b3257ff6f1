// What a subscription offers to its workers, as a claim response or a trigger's event announces it.

export interface Features {
  /** It has a result topic, so what a handler returns is its result. */
  results: boolean;
  /** It belongs to a job queue, so its jobs can be cancelled and report progress. */
  jobs: boolean;
  /** Requests are not billed, so a worker asks every second whether its jobs are cancelled. */
  cancelPoll: boolean;
}

export function parseFeatures(names: readonly unknown[]): Features {
  return { results: names.includes("results"), jobs: names.includes("jobs"), cancelPoll: names.includes("cancel-poll") };
}
