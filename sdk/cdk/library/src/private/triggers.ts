import { Annotations, Duration, Stack, Token } from 'aws-cdk-lib';
import { CfnFunction, IFunction } from 'aws-cdk-lib/aws-lambda';
import type { SpillwayEventSourceOptions } from '../event-source';
import { TriggerMode, TriggerOptions } from '../settings.generated';
import { Declarations, differ, isJobQueue, pathOf, Source } from './declarations';
import { fail } from './errors';
import { definitionOf, ENDPOINT_VARIABLE } from './functions';
import { renderSettings } from './settings';
import { LIMITS, TRIGGER_SETTINGS } from './tables.generated';

/** The seconds that Lambda gives a function without a timeout. */
const LAMBDA_DEFAULT_TIMEOUT = 3;

/** Declares the trigger, and gives the deployment and the function the rights that it needs. */
export function addTrigger(source: Source, target: IFunction, options: SpillwayEventSourceOptions): void {
  const { deployment } = source.topic;
  const declarations = Declarations.of(target, deployment);
  const describe = (text: string): string => `trigger of ${pathOf(source)}: ${text}`;
  const problem = targetProblem(target, Stack.of(deployment)) ?? modeProblem(options) ?? rangeProblem(options);
  if (problem) {
    fail(target, describe(problem));
  }

  const isAsync = options.mode === TriggerMode.ASYNC;
  const definition = definitionOf(target);
  const functionTimeout = definition && (definition.timeout ? secondsOf(definition.timeout) : LAMBDA_DEFAULT_TIMEOUT);
  let { timeout } = options;
  if (!isAsync && !timeout) {
    if (functionTimeout) {
      // In the declarations, the timeout makes CloudFormation apply them again when the function's changes.
      timeout = Duration.seconds(Math.min(Math.max(functionTimeout + LIMITS.coldStart, LIMITS.defaultTimeout), LIMITS.timeout));
    } else {
      declarations.permit(target, 'GetFunctionConfiguration');
    }
  }
  declarations.addTrigger(source, target, renderSettings(TRIGGER_SETTINGS, { ...options, timeout }));
  declarations.permit(target, 'InvokeFunction');

  const warn = (id: string, text: string): void => Annotations.of(target).addWarningV2(`spillway:${id}`, describe(text));
  const allowed = secondsOf(isAsync ? options.jobTimeout : timeout);
  if (functionTimeout && allowed && allowed < functionTimeout) {
    warn('functionTimeout', timeoutWarning(isAsync, functionTimeout, allowed));
  }
  const reserved = (definition?.node.defaultChild as CfnFunction | undefined)?.reservedConcurrentExecutions;
  const concurrency = options.concurrency ?? LIMITS.defaultConcurrency;
  if (reserved !== undefined && !Token.isUnresolved(reserved) && !Token.isUnresolved(concurrency) && concurrency > reserved) {
    warn('functionConcurrency', concurrencyWarning(isAsync, concurrency, reserved));
  }

  if (options.grantSettle ?? (isAsync || isJobQueue(source))) {
    if (deployment.resources?.usesTokens) {
      warn('settleByHand', `callers are authorized by tokens, so give the function ${ENDPOINT_VARIABLE} and a token yourself`);
    } else if (!definition) {
      const construct = isJobQueue(source) ? 'JobQueue' : 'Subscription';
      warn('settleByHand', `the function is imported, so give it ${ENDPOINT_VARIABLE} yourself, and its role ${construct}.grantSettle`);
    } else {
      source.grantSettle(definition);
    }
  }
}

/** Returns nothing for a duration that only the deployment can tell. */
function secondsOf(duration?: Duration): number | undefined {
  return duration && !duration.isUnresolved() ? duration.toSeconds({ integral: false }) : undefined;
}

function targetProblem(target: IFunction, home: Stack): string | undefined {
  if (differ(target.env.account, home.account) || differ(target.env.region, home.region)) {
    return `the function must be in the account and region of the deployment, ${home.environment}`;
  }
  if (target.functionArn.endsWith(':$LATEST')) {
    return 'Lambda accepts no permission for the version $LATEST; add the event source to the function itself';
  }
  return undefined;
}

function modeProblem({ mode, jobTimeout, batchSize, batchWindow }: TriggerOptions): string | undefined {
  if (mode !== TriggerMode.ASYNC) {
    return jobTimeout && 'jobTimeout is only for the mode ASYNC';
  }
  if (!jobTimeout) {
    return 'the mode ASYNC needs jobTimeout, the time after which an unsettled job is retried';
  }
  if ((batchSize ?? 1) > 1 || secondsOf(batchWindow)) {
    return 'batchSize and batchWindow are only for the mode SYNC, because in the mode ASYNC each message is a job of its own';
  }
  return undefined;
}

function rangeProblem(options: TriggerOptions): string | undefined {
  const isAsync = options.mode === TriggerMode.ASYNC;
  const advice = isAsync ? '' : '; the mode ASYNC allows longer jobs, and more of them';
  return (
    outside('batchSize', options.batchSize, 1, LIMITS.batchSize) ??
    outside('batchWindow', secondsOf(options.batchWindow), 0, LIMITS.batchWindow, ' seconds') ??
    outside('concurrency', options.concurrency, 1, isAsync ? LIMITS.runningJobs : LIMITS.concurrency, advice) ??
    outside('timeout', secondsOf(options.timeout), 1, LIMITS.timeout, ` seconds${advice}`) ??
    outside('jobTimeout', secondsOf(options.jobTimeout), LIMITS.minJobTimeout, LIMITS.jobTimeout, ' seconds') ??
    outside('maxHops', options.maxHops, 1, LIMITS.maxHops)
  );
}

function outside(name: string, value: number | undefined, min: number, max: number, suffix = ''): string | undefined {
  const valid = value === undefined || Token.isUnresolved(value) || (value >= min && value <= max);
  return valid ? undefined : `${name} must be from ${min} to ${max}${suffix}`;
}

function timeoutWarning(isAsync: boolean, functionTimeout: number, allowed: number): string {
  const start = `the function may run for ${functionTimeout} seconds, but`;
  if (isAsync) {
    return `${start} a job is retried after ${allowed} unless its handler extends it; raise jobTimeout`;
  }
  const advice =
    functionTimeout > LIMITS.timeout
      ? `a call can take at most ${LIMITS.timeout} seconds, so use the mode ASYNC for longer jobs`
      : "raise the trigger's timeout, or omit it to take the function's";
  return `${start} the trigger gives up on a call after ${allowed}, and then repeats it; ${advice}`;
}

function concurrencyWarning(isAsync: boolean, concurrency: number, reserved: number): string {
  if (reserved === 0) {
    return 'the function has a reserved concurrency of 0, so it runs nothing; raise that, or pause the subscription';
  }
  const effect = isAsync ? "jobs wait in Lambda's queue, unless the function hands them off" : 'Lambda throttles its calls';
  return (
    `the trigger's concurrency is ${concurrency}, but the function's reserved concurrency is only ${reserved}, so ${effect}; ` +
    `lower the trigger's concurrency to ${reserved}, or raise the function's`
  );
}
