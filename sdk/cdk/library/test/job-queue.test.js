// tests/external/cdklibrary applies a job queue's settings, and compares its grants with those of the Go construct.
const assert = require('node:assert/strict');
const { test } = require('node:test');
const { Duration } = require('aws-cdk-lib');
const { JobQueue, SpillwayEventSource, Topic, TriggerMode } = require('..');
const { declarationsOf, endpointOf, newFunction, newRole, newService, resourcesOf, routesOf, triggersOf } = require('./support');

const SETTLE = ['ack', 'release', 'extend'].map((action) => `POST/v1/topics/videos/subscriptions/workers/${action}`);

test('a synchronous trigger may report progress, and other topics can be subscribed to', () => {
  const { stack, deployment } = newService();
  const videos = new JobQueue(stack, 'Videos', { deployment, name: 'videos', fair: false, dedupWindow: Duration.hours(1) });
  const fn = newFunction(stack, 'Encode');
  fn.addEventSource(SpillwayEventSource.fromJobQueue(videos));
  videos.resultTopic.addSubscription('mail');

  assert.deepEqual(declarationsOf(stack).document, {
    topics: { 'videos.results': { existing: true, subscriptions: { mail: {} } } },
    'job-queues': { videos: { fair: false, 'dedup-window': '3600s' } },
  });
  assert.deepEqual(triggersOf(stack).document['job-queues'], { videos: { existing: true, trigger: { function: '<Encode.Arn>', 'call-timeout': '30s' } } });
  assert.deepEqual([routesOf(stack), endpointOf(fn)], [SETTLE, '<Queue-ApiUrl>']);
});

test('a trigger in another stack refers to the job queue, and follows its stack', () => {
  const media = newService();
  const videos = new JobQueue(media.stack, 'Videos', { deployment: media.deployment, name: 'videos' });
  const { stack } = newService(media.app, 'Encoder');
  const options = { mode: TriggerMode.ASYNC, jobTimeout: Duration.hours(1) };
  newFunction(stack, 'Encode').addEventSource(SpillwayEventSource.fromJobQueue(videos, options));

  const trigger = { function: '<Encode.Arn>', mode: 'async', 'job-timeout': '3600s' };
  assert.deepEqual(triggersOf(stack).document['job-queues'], { videos: { existing: true, trigger } });
  assert.deepEqual([stack.dependencies, routesOf(stack)], [[media.stack], SETTLE]);
});

test('a stack without a job queue has no section for them, which an older deployment would refuse', () => {
  const { stack, deployment } = newService();
  new Topic(stack, 'Orders', { deployment, name: 'orders' }).grantSend(newRole(stack, 'Role'));
  assert.deepEqual(declarationsOf(stack).document, { topics: { orders: {} } });
});

test('one role can submit to and work on three job queues', () => {
  const { stack, deployment } = newService();
  const role = newRole(stack, 'Media');
  for (const name of ['shop.videos.transcode.e0', 'shop.videos.transcode.e1', 'shop.videos.transcode.e2']) {
    const queue = JobQueue.fromName(stack, name, deployment, name);
    queue.grantSubmit(role);
    queue.grantWork(role);
  }
  assert.deepEqual([routesOf(stack).length, resourcesOf(stack, 'AWS::IAM::ManagedPolicy')], [42, []]);
});

test('a job queue has its topic and its subscription to itself', () => {
  const { stack, deployment } = newService();
  const videos = new JobQueue(stack, 'Videos', { deployment, name: 'videos' });
  assert.throws(() => new Topic(stack, 'Topic', { deployment, name: 'videos' }), /already declared by Service\/Videos/);
  assert.throws(() => videos.topic.addSubscription('workers'), /already declared by Service\/Videos/);
});
