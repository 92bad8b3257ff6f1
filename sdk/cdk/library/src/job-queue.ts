import { Grant, IGrantable } from 'aws-cdk-lib/aws-iam';
import { Construct, IConstruct } from 'constructs';
import type { IDeployment } from './deployment';
import { Declarations } from './private/declarations';
import { expand, grantExact, grantSettle } from './private/grants';
import { validateName } from './private/names';
import { renderSettings } from './private/settings';
import { JOB_QUEUE_NAMES, JOB_QUEUE_SETTINGS, SUBMIT_ROUTES, WORK_ROUTES } from './private/tables.generated';
import { JobQueueOptions } from './settings.generated';
import { ITopic, Topic } from './topic';

/**
 * A job queue of a deployment. Its jobs have a status, progress and a result, and can be cancelled.
 *
 * Each grant also gives a function `SPILLWAY_ENDPOINT`, unless it has that variable.
 */
export interface IJobQueue extends IConstruct {
  /** The deployment that has the job queue. */
  readonly deployment: IDeployment;
  /** The name by which clients open the job queue. */
  readonly queueName: string;
  /** The topic of the jobs. Its `grantSend` only allows submitting. */
  readonly topic: ITopic;
  /** The topic of the results. */
  readonly resultTopic: ITopic;
  /** The topic of the failed jobs. */
  readonly deadLetterTopic: ITopic;

  /** Allows submitting jobs, looking up, canceling and retrying anyone's job, and reading results by their IDs. */
  grantSubmit(grantee: IGrantable): Grant;
  /** Allows claiming jobs, reporting their progress and settling them, as a worker does. */
  grantWork(grantee: IGrantable): Grant;
  /**
   * Allows starting, reading and settling jobs by their receipts, and reporting their progress, but not claiming.
   *
   * The function of a trigger gets this by itself. Use it for a container to which that function hands its jobs.
   */
  grantSettle(grantee: IGrantable): Grant;
}

/** The properties of a job queue. */
export interface JobQueueProps extends JobQueueOptions {
  /** The deployment that gets the job queue. */
  readonly deployment: IDeployment;
  /** The name of the job queue and of its topic. The names of its other topics begin with it. */
  readonly name: string;
}

/** What declared and existing job queues have in common. */
export abstract class JobQueueBase extends Construct implements IJobQueue {
  public readonly deployment: IDeployment;
  public readonly queueName: string;
  public readonly topic: ITopic;
  public readonly resultTopic: ITopic;
  public readonly deadLetterTopic: ITopic;

  constructor(scope: Construct, id: string, deployment: IDeployment, name: string) {
    super(scope, id);
    validateName(this, 'job queue', name);
    this.deployment = deployment;
    this.queueName = name;
    this.topic = Topic.fromName(this, 'Jobs', deployment, name);
    this.resultTopic = Topic.fromName(this, 'Results', deployment, name + JOB_QUEUE_NAMES.resultsSuffix);
    this.deadLetterTopic = Topic.fromName(this, 'DeadLetters', deployment, name + JOB_QUEUE_NAMES.deadLettersSuffix);
  }

  public grantSubmit(grantee: IGrantable): Grant {
    return grantExact(this.deployment, grantee, expand(SUBMIT_ROUTES, this.queueName), `submitting to ${this.queueName}`);
  }

  public grantWork(grantee: IGrantable): Grant {
    return grantExact(this.deployment, grantee, expand(WORK_ROUTES, this.queueName), `working on ${this.queueName}`);
  }

  public grantSettle(grantee: IGrantable): Grant {
    return grantSettle(this.deployment, grantee, this.queueName, JOB_QUEUE_NAMES.subscription);
  }
}

/**
 * Declares a job queue. One that already exists gets the declared settings, and keeps its others.
 *
 * When the construct is removed, the queue stays with its jobs and results, unless `deleteDataOnRemoval` was called for its stack.
 */
export class JobQueue extends JobQueueBase {
  /** Refers to a job queue that another app or a client has created. If it does not exist, adding a trigger fails the deployment. */
  public static fromName(scope: Construct, id: string, deployment: IDeployment, name: string): IJobQueue {
    return new ExistingJobQueue(scope, id, deployment, name);
  }

  constructor(scope: Construct, id: string, props: JobQueueProps) {
    super(scope, id, props.deployment, props.name);
    Declarations.of(this, props.deployment).addJobQueue(this, renderSettings(JOB_QUEUE_SETTINGS, props));
  }
}

class ExistingJobQueue extends JobQueueBase {}
