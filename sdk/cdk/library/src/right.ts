/**
 * What a grant allows on a topic.
 *
 * IAM sees only the method and the path of a request, so a grant leaves out the routes on which it would allow more than a
 * token with the same right.
 */
export enum Right {
  /** Send messages, also with a delay or as an upload. */
  SEND = 'send',
  /** Send messages, and edit, replace and cancel anyone's delayed messages. In a job queue, also look up, cancel and retry jobs. */
  PRODUCE = 'produce',
  /** Read messages, and claim and settle those of every subscription. */
  CONSUME = 'consume',
  /** Make the requests that change nothing, which includes reading messages. */
  READ = 'read',
  /** Read counts and settings, but no content of messages. */
  MONITOR = 'monitor',
  /** Monitor, pause and resume. */
  OPERATE = 'operate',
  /** Make every request. Those that name a second topic or a target need the name `*`. */
  ADMIN = 'admin',
}
