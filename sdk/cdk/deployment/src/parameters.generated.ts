// Code generated from the template's parameters by `go generate ./infra`. DO NOT EDIT.
import * as format from './format';
import { SpillwaySettings } from './settings.generated';

export const REGIONS_WITHOUT_FUNCTION_URLS: string[] = ["ap-east-2","ap-south-2","ap-southeast-4","ap-southeast-5","ap-southeast-6","ap-southeast-7","ca-west-1","eu-central-2","il-central-1","me-central-1","mx-central-1","us-gov-east-1","us-gov-west-1"];

/** The environment variable that turns off the check of the region. */
export const SKIP_REGION_CHECK = 'SPILLWAY_SKIP_REGION_CHECK';

/** Returns the text of each parameter whose setting is given. */
export function toParameters(settings: SpillwaySettings): Record<string, string | undefined> {
  return {
    arch: format.optional(format.text, 'arch', settings.arch),
    logLevel: format.optional(format.text, 'logLevel', settings.logLevel),
    logRetentionDays: format.optional(format.integer, 'logRetentionDays', settings.logRetentionDays),
    defaultRetention: format.optional(format.text, 'defaultRetention', settings.defaultRetention),
    defaultMaxBacklogBytes: format.optional(format.bytes, 'defaultMaxBacklogBytes', settings.defaultMaxBacklogBytes),
    producerLinger: format.optional(format.duration, 'producerLinger', settings.producerLinger),
    rateLimit: format.optional(format.integer, 'rateLimit', settings.rateLimit),
    burstLimit: format.optional(format.integer, 'burstLimit', settings.burstLimit),
    sqsRateLimit: format.optional(format.integer, 'sqsRateLimit', settings.sqsRateLimit),
    sqsBurstLimit: format.optional(format.integer, 'sqsBurstLimit', settings.sqsBurstLimit),
    oldestMessageAge: format.optional(format.seconds, 'oldestMessageAge', settings.oldestMessageAge),
    alarmTopic: format.optional(format.topic, 'alarmTopic', settings.alarmTopic),
    auth: format.optional(format.text, 'auth', settings.auth),
    jwtIssuer: format.optional(format.text, 'jwtIssuer', settings.jwtIssuer),
    jwtAudience: format.optional(format.list, 'jwtAudience', settings.jwtAudience),
    corsOrigins: format.optional(format.list, 'corsOrigins', settings.corsOrigins),
    uploadOrigins: format.optional(format.list, 'uploadOrigins', settings.uploadOrigins),
    sqsKeys: format.optional(format.secret, 'sqsKeys', settings.sqsKeys),
    forwardAdmins: format.optional(format.list, 'forwardAdmins', settings.forwardAdmins),
    permissionsBoundary: format.optional(format.policy, 'permissionsBoundary', settings.permissionsBoundary),
    warmWriteUnits: format.optional(format.integer, 'warmWriteUnits', settings.warmWriteUnits),
    kmsKey: format.optional(format.key, 'encryptionKey', settings.encryptionKey),
    previousKmsKeys: format.optional(format.keys, 'previousEncryptionKeys', settings.previousEncryptionKeys),
    bucket: format.optional(format.bucket, 'bucket', settings.bucket),
    table: format.optional(format.table, 'table', settings.table),
    preset: format.optional(format.text, 'preset', settings.preset),
    dashboard: format.optional(format.text, 'dashboard', settings.dashboard),
    accessLog: format.optional(format.text, 'accessLog', settings.accessLog),
    alarms: format.optional(format.text, 'alarms', settings.alarms),
    metrics: format.optional(format.text, 'metrics', settings.metrics),
    functionUrls: format.optional(format.text, 'functionUrls', settings.functionUrls),
    recoveryDays: format.optional(format.integer, 'recoveryDays', settings.recoveryDays),
    functionMemory: format.optional(format.integer, 'functionMemory', settings.functionMemory),
    pollPause: format.optional(format.duration, 'pollPause', settings.pollPause),
    pollPauseAfter: format.optional(format.duration, 'pollPauseAfter', settings.pollPauseAfter),
    fanOutMemory: format.optional(format.integer, 'fanOutMemory', settings.fanOutMemory),
    maxMemory: format.optional(format.integer, 'maxMemory', settings.maxMemory),
    apiConcurrency: format.optional(format.integer, 'apiConcurrency', settings.apiConcurrency),
    tableCapacity: format.optional(format.capacity, 'tableCapacity', settings.tableCapacity),
  };
}
