import { IEventSource, IFunction } from 'aws-cdk-lib/aws-lambda';
import { IJobQueue } from './job-queue';
import { Source } from './private/declarations';
import { addTrigger } from './private/triggers';
import { SubscriptionOptions, TriggerOptions } from './settings.generated';
import { Subscription } from './subscription';
import { ITopic } from './topic';

/** The options of an event source. */
export interface SpillwayEventSourceOptions extends TriggerOptions {
  /**
   * Gives the function `Subscription.grantSettle`. A synchronous handler needs it to choose a delay or a dead letter, to upload
   * a result, or to report progress.
   *
   * @default - true in the mode `ASYNC` and for a job queue, and otherwise false
   */
  readonly grantSettle?: boolean;
}

/** The options of an event source, and the settings of the subscription that it declares. */
export interface SpillwayEventSourceProps extends SpillwayEventSourceOptions, SubscriptionOptions {}

/**
 * Invokes a function with the messages of a subscription, in the event format of SQS.
 *
 * The trigger and its permission belong to the function's stack.
 */
export class SpillwayEventSource implements IEventSource {
  /** Invokes a function with the messages of a subscription that the app declares separately. */
  public static fromSubscription(subscription: Subscription, options: SpillwayEventSourceOptions = {}): IEventSource {
    return new DeclaredEventSource(subscription, options);
  }

  /** Invokes a function with the jobs of a job queue. */
  public static fromJobQueue(queue: IJobQueue, options: SpillwayEventSourceOptions = {}): IEventSource {
    return new DeclaredEventSource(queue, options);
  }

  /** Also declares the subscription, in the function's stack. */
  constructor(
    private readonly topic: ITopic,
    private readonly subscriptionName: string,
    private readonly props: SpillwayEventSourceProps = {},
  ) {}

  public bind(target: IFunction): void {
    const id = `SpillwaySubscription${target.node.children.length}`;
    addTrigger(new Subscription(target, id, { ...this.props, topic: this.topic, name: this.subscriptionName }), target, this.props);
  }
}

class DeclaredEventSource implements IEventSource {
  constructor(
    private readonly source: Source,
    private readonly options: SpillwayEventSourceOptions,
  ) {}

  public bind(target: IFunction): void {
    addTrigger(this.source, target, this.options);
  }
}
