import { Grant, IGrantable } from 'aws-cdk-lib/aws-iam';
import { Construct } from 'constructs';
import { Declarations } from './private/declarations';
import { fail } from './private/errors';
import { expand, grantRoutes, grantSettle } from './private/grants';
import { validateName } from './private/names';
import { isOn, renderSettings } from './private/settings';
import { CONSUME_ROUTES, RESULT_ROUTES, SUBSCRIPTION_ROUTES, SUBSCRIPTION_SETTINGS } from './private/tables.generated';
import { SubscriptionOptions } from './settings.generated';
import type { ITopic } from './topic';

/** The properties of a subscription. */
export interface SubscriptionProps extends SubscriptionOptions {
  /** The topic whose messages the subscription delivers. */
  readonly topic: ITopic;
  /** The subscription's name, which is unique in its topic. */
  readonly name: string;
}

/** Settings that the deployment refuses without another. */
const REQUIRES: [keyof SubscriptionOptions, keyof SubscriptionOptions][] = [
  ['maxDeliveries', 'deadLetterTopic'],
  ['deadLetterTopic', 'maxDeliveries'],
  ['resultLookup', 'resultTopic'],
  ['rateBurst', 'rateLimit'],
  ['rateBurstPerKey', 'rateLimitPerKey'],
];

/**
 * Declares a subscription.
 *
 * When the construct is removed, the subscription stays and keeps collecting messages, unless `deleteDataOnRemoval` was called for
 * its stack. Each grant also gives a function `SPILLWAY_ENDPOINT`, unless it has that variable.
 */
export class Subscription extends Construct {
  /** The topic whose messages the subscription delivers. */
  public readonly topic: ITopic;
  /** The name by which clients address the subscription. */
  public readonly subscriptionName: string;

  private readonly options: SubscriptionOptions;

  constructor(scope: Construct, id: string, props: SubscriptionProps) {
    super(scope, id);
    validateName(this, 'subscription', props.name);
    for (const [setting, required] of REQUIRES) {
      if (isOn(props[setting]) && !props[required]) {
        fail(this, `the subscription ${props.name} has ${setting}, so it also needs ${required}`);
      }
    }
    this.topic = props.topic;
    this.subscriptionName = props.name;
    this.options = props;

    const declarations = Declarations.of(this, props.topic.deployment);
    const settings = renderSettings(SUBSCRIPTION_SETTINGS, props, (topic, setting) => {
      if (topic.topicName === props.topic.topicName) {
        fail(this, `the ${setting} of the subscription ${props.name} must not be its own topic`);
      }
      return declarations.refer(this, topic);
    });
    declarations.addSubscription(this, settings);
  }

  /** Allows claiming and settling the messages of this subscription, as a worker does. */
  public grantConsume(grantee: IGrantable): Grant {
    return grantRoutes(this.topic.deployment, grantee, expand(CONSUME_ROUTES, this.topic.topicName, this.subscriptionName));
  }

  /**
   * Allows starting, reading, extending, acknowledging and releasing messages by their receipts, and storing their results, but not claiming.
   *
   * The function of an asynchronous trigger gets this by itself. Use it for a container to which that function hands its jobs.
   */
  public grantSettle(grantee: IGrantable): Grant {
    return grantSettle(this.topic.deployment, grantee, this.topic.topicName, this.subscriptionName);
  }

  /**
   * Allows looking up the result of a job by its ID, as its sender does.
   *
   * The grantee can read any message of the result topic whose ID it knows, and the subscription's settings and status.
   */
  public grantResultLookup(grantee: IGrantable): Grant {
    const { resultTopic, resultLookup } = this.options;
    if (!resultTopic || !isOn(resultLookup)) {
      fail(this, `results can be looked up only if the subscription ${this.subscriptionName} has resultTopic and resultLookup`);
    }
    return grantRoutes(this.topic.deployment, grantee, [
      ...expand(RESULT_ROUTES, resultTopic.topicName),
      ...expand(SUBSCRIPTION_ROUTES, this.topic.topicName, this.subscriptionName), // the SDKs find the result topic there
    ]);
  }
}
