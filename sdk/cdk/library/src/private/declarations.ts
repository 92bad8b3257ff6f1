import { createHash } from 'node:crypto';
import { CfnResource, Stack, Token, TokenComparison } from 'aws-cdk-lib';
import { CfnPermission, IFunction } from 'aws-cdk-lib/aws-lambda';
import { Dependable, IConstruct } from 'constructs';
import type { IDeployment } from '../deployment';
import type { IJobQueue } from '../job-queue';
import type { Subscription } from '../subscription';
import type { ITopic } from '../topic';
import { fail } from './errors';
import { Entry } from './settings';
import { JOB_QUEUE_NAMES } from './tables.generated';

/** What can have a trigger. */
export type Source = Subscription | IJobQueue;

/** A minute more than the provider may run. If it cannot be started, CloudFormation would otherwise wait for an hour. */
const SERVICE_TIMEOUT = '960';

const stackNames = new WeakMap<IDeployment, string>();

/** Makes all references to the deployment of one stack share their declarations, which may then refer to each other. */
export function identifyByStackName(deployment: IDeployment, stackName: string): void {
  stackNames.set(deployment, stackName);
}

export function identityOf(deployment: IDeployment): string {
  const stackName = stackNames.get(deployment);
  return (stackName === undefined ? deployment.node.addr : createHash('sha256').update(stackName).digest('hex')).slice(0, 10);
}

/** The resource that has the entry of a topic, subscription or job queue. An existing one has none. */
const declaredIn = new WeakMap<IConstruct, Declarations>();

/** For a stack's declarations and for a deployment, the construct that declares each topic, subscription and trigger. */
const owners = new WeakMap<IConstruct, Map<string, IConstruct>>();

/** A Custom::SpillwayDeclarations. It is applied as a whole, so its entries need no order. */
class Document extends CfnResource {
  /** Has the form of a server's configuration file. */
  private readonly document: Entry = {};
  public readonly topics = section(this.document, 'topics');

  constructor(
    stack: Stack,
    id: string,
    protected readonly deployment: IDeployment,
  ) {
    super(stack, id, {
      type: 'Custom::SpillwayDeclarations',
      properties: { ServiceToken: deployment.providerArn, ServiceTimeout: SERVICE_TIMEOUT },
    });
    // The property is text, because CloudFormation turns the numbers of a mapping into strings. It is rendered at synthesis.
    this.addPropertyOverride('Declarations', stack.toJsonString(this.document));
    // Another table needs the declarations too. If another stack imported its name, CloudFormation would refuse to change it.
    if (deployment.resources && stack === Stack.of(deployment)) {
      this.addPropertyOverride('Revision', deployment.resources.tableName);
    }
  }

  /** Returns the entry of a subscription or job queue. Its topic or job queue is marked as existing until it is declared here. */
  public entryOf(source: Source): Entry {
    if (isJobQueue(source)) {
      return (section(this.document, 'job-queues')[source.queueName] ??= { existing: true }) as Entry;
    }
    const { topic, subscriptionName } = source;
    this.follow(topic);
    this.topics[topic.topicName] ??= { existing: true };
    return section(section(section(this.topics, topic.topicName), 'subscriptions'), subscriptionName);
  }

  /** Entries refer to each other by name, so the CDK does not see the dependency by itself. */
  public follow(declared: IConstruct): void {
    const other = declaredIn.get(declared);
    if (other && other !== (this as Document)) {
      this.node.addDependency(other);
    }
  }
}

/**
 * The topics, subscriptions and job queues of a stack for a deployment. Its triggers are in a second resource, so that a function can
 * be deployed after the topics to which it sends, and before its trigger.
 */
export class Declarations extends Document {
  public static of(scope: IConstruct, deployment: IDeployment): Declarations {
    const stack = Stack.of(scope);
    const home = Stack.of(deployment);
    if (differ(stack.account, home.account) || differ(stack.region, home.region)) {
      fail(scope, `its stack is in ${stack.environment}, but must be in the account and region of the deployment, ${home.environment}`);
    }
    const id = `SpillwayDeclarations${identityOf(deployment)}`;
    return (stack.node.tryFindChild(id) as Declarations | undefined) ?? new Declarations(stack, id, deployment);
  }

  /** The topics that this resource creates, and its subscriptions as TOPIC/SUBSCRIPTION. */
  private readonly names = new Set<string>();
  private triggerDocument?: Document;
  private deletesData = false;

  private constructor(stack: Stack, id: string, deployment: IDeployment) {
    super(stack, id, deployment);
    this.node.addDependency(...(deployment.resources?.ready ?? []));
  }

  public belongsTo(deployment: IDeployment): boolean {
    return identityOf(deployment) === identityOf(this.deployment);
  }

  /** Reports whether this resource creates a topic or a TOPIC/SUBSCRIPTION. A wildcard ends the comparison. */
  public declares(name: string): boolean {
    const [prefix, ...rest] = name.split('*');
    return rest.length === 0 ? this.names.has(name) : [...this.names].some((declared) => declared.startsWith(prefix));
  }

  public deleteDataOnRemoval(): void {
    this.deletesData = true;
    // Whichever of the two releases a subscription last deletes it.
    for (const resource of [this, this.triggerDocument]) {
      resource?.addPropertyOverride('DeleteData', true);
    }
  }

  public addTopic(topic: ITopic, settings: Entry): void {
    this.claim(topic, topic.deployment, `the topic ${topic.topicName}`, 'share that construct');
    const entry = Object.assign(section(this.topics, topic.topicName), settings);
    delete entry.existing;
    this.adopt(topic, topic.topicName);
  }

  public addJobQueue(queue: IJobQueue, settings: Entry): void {
    this.claim(queue, queue.deployment, `the topic ${queue.queueName}`, 'share that construct');
    this.claim(queue, queue.deployment, `the subscription ${pathOf(queue)}`, 'a job queue has a subscription of that name');
    const entry = Object.assign(this.entryOf(queue), settings);
    delete entry.existing;
    this.adopt(queue, pathOf(queue));
    for (const topic of [queue.topic, queue.resultTopic, queue.deadLetterTopic]) {
      this.adopt(topic, topic.topicName);
    }
    this.names.add(queue.queueName + JOB_QUEUE_NAMES.completionSuffix);
  }

  public addSubscription(subscription: Subscription, settings: Entry): void {
    const advice = 'choose another name, or trigger a function from the first with SpillwayEventSource.fromSubscription';
    this.claim(subscription, subscription.topic.deployment, `the subscription ${pathOf(subscription)}`, advice);
    Object.assign(this.entryOf(subscription), settings);
    this.adopt(subscription, pathOf(subscription));
  }

  public addTrigger(source: Source, target: IFunction, settings: Entry): void {
    const advice = 'a subscription has at most one trigger, so give each function its own subscription';
    this.claim(target, source.topic.deployment, `the trigger of ${pathOf(source)}`, advice);
    const triggers = this.triggers();
    triggers.entryOf(source).trigger = { function: target.functionArn, ...settings };
    triggers.follow(source);
  }

  /** Lets the deployment use a function. The permission is in the function's policy, so the deployment's stack does not change. */
  public permit(target: IFunction, action: 'InvokeFunction' | 'GetFunctionConfiguration'): void {
    const id = `Spillway${action}${identityOf(this.deployment)}${target.node.addr.slice(0, 18)}`;
    if (!this.stack.node.tryFindChild(id)) {
      const props = { action: `lambda:${action}`, functionName: target.functionArn, principal: this.deployment.dispatcherRoleArn };
      this.triggers().node.addDependency(new CfnPermission(this.stack, id, props));
    }
  }

  /** Returns the name of a topic for a setting of `user`, and makes these declarations wait for that topic. */
  public refer(user: IConstruct, topic: ITopic): string {
    if (!this.belongsTo(topic.deployment)) {
      fail(user, `the topic ${topic.topicName} belongs to another deployment, ${topic.deployment.node.path}`);
    }
    this.follow(topic);
    return topic.topicName;
  }

  private triggers(): Document {
    if (!this.triggerDocument) {
      this.triggerDocument = new Document(this.stack, `SpillwayTriggers${identityOf(this.deployment)}`, this.deployment);
      this.triggerDocument.node.addDependency(this);
      if (this.deletesData) {
        this.deleteDataOnRemoval();
      }
    }
    return this.triggerDocument;
  }

  /** Also makes `node.addDependency(declared)` wait for this resource, since the construct has none of its own. */
  private adopt(declared: IConstruct, name: string): void {
    this.names.add(name);
    declaredIn.set(declared, this);
    Dependable.implement(declared, { dependencyRoots: [this] });
  }

  private claim(owner: IConstruct, deployment: IDeployment, what: string, advice: string): void {
    for (const scope of [this, deployment]) {
      const claimed = owners.get(scope) ?? new Map<string, IConstruct>();
      const first = claimed.get(what);
      if (first) {
        fail(owner, `${what} is already declared by ${first.node.path}; ${advice}`);
      }
      owners.set(scope, claimed.set(what, owner));
    }
  }
}

export function isJobQueue(source: Source): source is IJobQueue {
  return 'queueName' in source;
}

export function pathOf(source: Source): string {
  return `${source.topic.topicName}/${isJobQueue(source) ? JOB_QUEUE_NAMES.subscription : source.subscriptionName}`;
}

/** Reports whether two values are known at synthesis, and are not equal. */
export function differ(a: string, b: string): boolean {
  return Token.compareStrings(a, b) === TokenComparison.DIFFERENT;
}

/** A section has no prototype, because "constructor" is a valid name. */
function section(parent: Entry, key: string): Entry {
  return (parent[key] ??= Object.create(null)) as Entry;
}
