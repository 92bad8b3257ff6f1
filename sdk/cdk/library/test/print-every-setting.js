// Prints declarations with every setting of the library, for tests/external/cdklibrary.
const assert = require('node:assert/strict');
const { Duration, Size } = require('aws-cdk-lib');
const lambda = require('aws-cdk-lib/aws-lambda');
const { Compaction, Delays, FileFormat, JobQueue, Ordering, SpillwayEventSource, Topic, TriggerMode } = require('..');
const { SUBSCRIPTION_SETTINGS, TOPIC_SETTINGS, TRIGGER_SETTINGS } = require('../lib/private/tables.generated');
const { declarationsOf, newService, triggersOf } = require('./support');

const { stack, deployment } = newService();
const unused = new Set(Object.keys({ ...TOPIC_SETTINGS, ...SUBSCRIPTION_SETTINGS, ...TRIGGER_SETTINGS }));
const use = (settings) => {
  Object.keys(settings).forEach((name) => unused.delete(name));
  return settings;
};
const topic = (name, settings = {}) => new Topic(stack, name, { deployment, name, ...use(settings) });

topic('unlimited', { retentionAge: Duration.seconds(0), retentionBytes: Size.bytes(0) });
topic('latest', { compaction: Compaction.LATEST_PER_KEY, tombstoneGrace: Duration.hours(2), compactUnread: true });
const orders = topic('orders', {
  retentionAge: Duration.days(4),
  retentionBytes: Size.gibibytes(5),
  retentionConsumed: Duration.hours(3),
  maxBacklogBytes: Size.gibibytes(2),
  maxMessageBytes: Size.kibibytes(64),
  delays: Delays.ALLOWED,
  defaultDelay: Duration.millis(1500),
  maxDelay: Duration.hours(2),
  defaultTtl: Duration.days(2),
  dedupWindow: Duration.minutes(5),
  partitionKey: '$.customer',
  minSegments: 2,
  maxSegments: 8,
  targetMessages: 500,
  targetBytes: Size.mebibytes(1),
  files: FileFormat.PARQUET,
  attributes: { team: 'the "shop"' },
});

const fn = lambda.Function.fromFunctionArn(stack, 'Bill', 'arn:aws:lambda:eu-west-1:111122223333:function:bill');
const subscribe = (name, settings) => fn.addEventSource(new SpillwayEventSource(orders, name, use(settings)));
subscribe('billing', {
  maxDeliveries: 5,
  deadLetterTopic: topic('failed'),
  visibilityTimeout: Duration.minutes(2),
  backoff: [Duration.millis(500), Duration.minutes(1)],
  backoffJitter: 0.25,
  maxLatency: Duration.hours(1),
  filter: ['kind=new', 'size=1..5'],
  resultTopic: topic('results'),
  resultLookup: Duration.days(1),
  start: 'latest',
  completionTopic: topic('ends'),
  fair: true,
  maxInFlight: 100,
  maxInFlightPerKey: 2,
  rateLimit: '100/s',
  rateBurst: 200,
  rateLimitPerKey: '5/10s',
  rateBurstPerKey: 7,
  batchSize: 50,
  batchWindow: Duration.seconds(2),
  concurrency: 3,
  timeout: Duration.seconds(45),
  maxHops: 4,
});
subscribe('encode', { ordering: Ordering.KEY, mode: TriggerMode.ASYNC, jobTimeout: Duration.hours(2) });

const videos = { maxInFlightPerKey: 2, fair: false, resultLookup: Duration.days(1), dedupWindow: Duration.hours(1), backoff: [] };
fn.addEventSource(SpillwayEventSource.fromJobQueue(new JobQueue(stack, 'Videos', { deployment, name: 'videos', ...videos })));

assert.deepEqual([...unused], [], 'add these settings here and to TestEverySettingTakesEffect');
console.log(JSON.stringify([declarationsOf(stack), triggersOf(stack)].map(({ Properties }) => Properties.Declarations)));
