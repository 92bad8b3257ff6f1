// Code generated from the template's parameters by `go generate ./infra`. DO NOT EDIT.
import { Duration, Size, aws_dynamodb as dynamodb, aws_iam as iam, aws_kms as kms, aws_s3 as s3, aws_secretsmanager as secretsmanager, aws_sns as sns } from 'aws-cdk-lib';
import { TableCapacity } from './table-capacity';

/** The values of the setting arch. */
export enum Architecture {
  ARM64 = 'arm64',
  AMD64 = 'amd64',
}

/** The values of the setting logLevel. */
export enum LogLevel {
  DEBUG = 'debug',
  INFO = 'info',
  WARN = 'warn',
  ERROR = 'error',
}

/** The values of the setting auth. */
export enum Auth {
  IAM = 'iam',
  JWT = 'jwt',
}

/** The values of the setting preset. */
export enum Preset {
  STANDARD = 'standard',
  LEAN = 'lean',
}

/** The values of the setting alarms. */
export enum AlarmSet {
  ALL = 'all',
  ESSENTIAL = 'essential',
}

/** The values of the setting metrics. */
export enum MetricsMode {
  ALL = 'all',
  BULK = 'bulk',
}

/** The settings of a deployment. */
export interface SpillwaySettings {
  /**
   * Processor of the functions.
   *
   * @default - arm64
   */
  readonly arch?: Architecture;
  /**
   * Lowest level that the functions log.
   *
   * @default - info
   */
  readonly logLevel?: LogLevel;
  /**
   * Days that logs are kept, also after the stack is deleted. 0 keeps them forever.
   *
   * @default - 30
   */
  readonly logRetentionDays?: number;
  /**
   * Retention of topics that are created without one, as in 7d, 100GB or 7d,100GB,consumed=1h.
   *
   * @default - forever
   */
  readonly defaultRetention?: string;
  /**
   * Backlog at which new topics refuse sends, or 0 for no limit.
   *
   * @default - 0
   */
  readonly defaultMaxBacklogBytes?: Size;
  /**
   * How long Go producers let a batch wait for more messages, as in 20ms, from 0s to 1s.
   *
   * @default - 5ms
   */
  readonly producerLinger?: Duration;
  /**
   * Requests per second on each route of the native API.
   *
   * @default - 2000
   */
  readonly rateLimit?: number;
  /**
   * Burst limit for requests on each route of the native API.
   *
   * @default - 1250
   */
  readonly burstLimit?: number;
  /**
   * Requests per second of all SQS clients; ideally the account's quota.
   *
   * @default - 2500
   */
  readonly sqsRateLimit?: number;
  /**
   * Burst limit for requests of all SQS clients; ideally the account's quota.
   *
   * @default - 1250
   */
  readonly sqsBurstLimit?: number;
  /**
   * Age of an unconsumed message that raises an alarm.
   *
   * @default - 900s
   */
  readonly oldestMessageAge?: Duration;
  /**
   * The SNS topic that gets the alarms.
   *
   * @default - none
   */
  readonly alarmTopic?: sns.ITopic;
  /**
   * Callers are authorized by IAM or by tokens (JWT).
   *
   * @default - iam
   */
  readonly auth?: Auth;
  /**
   * With auth=jwt: https URL of the issuer.
   *
   * @default - none
   */
  readonly jwtIssuer?: string;
  /**
   * With auth=jwt: accepted audiences.
   *
   * @default - none
   */
  readonly jwtAudience?: string[];
  /**
   * Origins that may call the API and use presigned URLs from a browser.
   *
   * @default - none
   */
  readonly corsOrigins?: string[];
  /**
   * Further origins that may use presigned URLs but not the API. Unlike corsOrigins, they may depend on a function that has a grant.
   *
   * @default - none
   */
  readonly uploadOrigins?: string[];
  /**
   * A secret with the keys that may call the SQS and SNS APIs.
   *
   * @default - none
   */
  readonly sqsKeys?: secretsmanager.ISecret;
  /**
   * ARNs of the roles and users that may forward to any topic, or *.
   *
   * @default - none
   */
  readonly forwardAdmins?: string[];
  /**
   * The permissions boundary of every role. A boundary of the app or the stack takes precedence.
   *
   * @default - none
   */
  readonly permissionsBoundary?: iam.IManagedPolicy;
  /**
   * Write units per second to warm the table for, at a one-time charge. DynamoDB refuses less than the table already has.
   *
   * @default - 0, which is no warming
   */
  readonly warmWriteUnits?: number;
  /**
   * A customer managed key for the table, the bucket and the logs. If the app creates the key, its policy gets the statement that CloudWatch Logs needs. An imported key must already have it.
   *
   * @default - none
   */
  readonly encryptionKey?: kms.IKey;
  /**
   * Further keys that messages may be encrypted with. To set or change encryptionKey on a deployed stack, first add the new key here, and swap the two in a second deployment. To remove encryptionKey, move it here.
   *
   * @default - none
   */
  readonly previousEncryptionKeys?: kms.IKey[];
  /**
   * Bucket of an earlier deployment to use, together with its table.
   *
   * @default - none
   */
  readonly bucket?: s3.IBucket;
  /**
   * Table of an earlier deployment to use, together with its bucket.
   *
   * @default - none
   */
  readonly table?: dynamodb.ITable;
  /**
   * Defaults of the settings that are empty. lean costs least, and gives up point-in-time restore: it ends the restore window of an existing stack.
   *
   * @default - standard
   */
  readonly preset?: Preset;
  /**
   * Whether there is a CloudWatch dashboard.
   *
   * @default - false
   */
  readonly dashboard?: boolean;
  /**
   * Whether API Gateway logs every request.
   *
   * @default - true, or false with the lean preset
   */
  readonly accessLog?: boolean;
  /**
   * Whether there are all alarms or three essential ones.
   *
   * @default - all, or essential with the lean preset
   */
  readonly alarms?: AlarmSet;
  /**
   * Whether metrics are written per request or in bulk.
   *
   * @default - bulk
   */
  readonly metrics?: MetricsMode;
  /**
   * Whether the APIs are also served at function URLs, without a gateway charge.
   *
   * @default - false, or true with the lean preset
   */
  readonly functionUrls?: boolean;
  /**
   * Days that the table and bucket can be restored. 0 ends the restore window.
   *
   * @default - 35, or 0 with the lean preset
   */
  readonly recoveryDays?: number;
  /**
   * MiB of memory of the functions produce, consume and sqs.
   *
   * @default - 512, or 256 with the lean preset
   */
  readonly functionMemory?: number;
  /**
   * Longest pause between the polls of an idle worker. With 0s, workers wait in long polls, which Lambda bills.
   *
   * @default - 5s
   */
  readonly pollPause?: Duration;
  /**
   * How long a worker keeps using long polls after a message, before pollPause applies.
   *
   * @default - 0s
   */
  readonly pollPauseAfter?: Duration;
  /**
   * MiB of memory of the function that serves the forwards and SNS subscribers of busy topics.
   *
   * @default - 3008
   */
  readonly fanOutMemory?: number;
  /**
   * MiB to which the default memory of every function is limited. Some new accounts allow only 512. Do not set functionMemory or fanOutMemory higher.
   *
   * @default - no limit
   */
  readonly maxMemory?: number;
  /**
   * Reserved concurrency of each of the functions produce, consume and sqs.
   *
   * @default - 0, which is unlimited
   */
  readonly apiConcurrency?: number;
  /**
   * Provisioned capacity of the table.
   *
   * @default - on-demand
   */
  readonly tableCapacity?: TableCapacity;
}
