import { Aws, Fn, Resource, Stack } from 'aws-cdk-lib';
import { CfnPolicy, Grant, IGrantable, IPrincipal } from 'aws-cdk-lib/aws-iam';
import { Construct, IConstruct } from 'constructs';
import type { IDeployment } from '../deployment';
import { differ } from './declarations';
import { fail } from './errors';
import { acknowledgeWildcards } from './nag';
import { awaitPrerequisites } from './prerequisites';
import { Matching, Records } from './records';
import { INLINE_POLICY_SIZES, LONGEST_ARN_PREFIX } from './tables.generated';

/**
 * The metadata in which a principal counts the characters that grants take of its inline policy. Several deployments may grant to
 * it, and the Go construct uses the same key.
 */
const INLINE_SIZE_KEY = 'spillway:inlinePolicySize';

/** The CDK splits a policy that is too large only between statements. */
const PATTERNS_PER_STATEMENT = 20;

const grantees = new WeakMap<IDeployment, Map<IPrincipal, Grantee>>();

/** A role, user or group of the app, which may be imported. */
interface Identity {
  readonly construct: IConstruct;
  readonly arn: string;
  readonly kind: keyof typeof INLINE_POLICY_SIZES;
}

/** The grants of one principal on one deployment. They match those of the Go construct, as long as they fit into the inline policy. */
export class Grantee {
  public static of(deployment: IDeployment, grantable: IGrantable): Grantee {
    const known = grantees.get(deployment) ?? new Map<IPrincipal, Grantee>();
    const grantee = known.get(grantable.grantPrincipal) ?? new Grantee(deployment, grantable.grantPrincipal);
    grantees.set(deployment, known.set(grantable.grantPrincipal, grantee));
    return grantee;
  }

  private readonly identity?: Identity;
  private readonly records?: Records;
  /** The grant that added each pattern to the policy. */
  private readonly granted = new Map<string, Grant>();

  private constructor(
    private readonly deployment: IDeployment,
    private readonly principal: IPrincipal,
  ) {
    this.identity = identityOf(principal);
    if (this.identity && this.identity.kind !== 'group' && !differ(Stack.of(this.identity.construct).region, Stack.of(deployment).region)) {
      this.records = new Records(deployment, this.identity.construct, this.identity.arn);
    }
  }

  /** Whether the deployment can recognize the principal in a request, and read its records. */
  public get hasRecords(): boolean {
    return this.records !== undefined;
  }

  /**
   * Allows patterns of the form "METHOD PATH" for `grantable`, which has this principal. `what` describes them in an error, and `canSplit`
   * is true if they cover several names.
   */
  public allow(grantable: IGrantable, patterns: string[], matching: Matching, what: string, canSplit = false): Grant {
    const added = [...new Set(patterns)].filter((pattern) => !this.granted.has(pattern));
    this.reserve(added, what, canSplit);
    this.records?.add(patterns, matching);
    for (let i = 0; i < added.length; i += PATTERNS_PER_STATEMENT) {
      this.addStatement(added.slice(i, i + PATTERNS_PER_STATEMENT));
    }
    if (this.identity) {
      nameImportedPolicy(this.identity.construct);
    }
    const grant = [...new Set(patterns.map((pattern) => this.granted.get(pattern)!))].reduce((all, each) => all.combine(each));
    awaitPrerequisites({ deployment: this.deployment, grantable, grant, patterns, records: this.records?.parameters ?? [] });
    return grant;
  }

  private addStatement(patterns: string[]): void {
    const { partition, region, account } = Stack.of(this.deployment);
    const prefix = `arn:${partition}:execute-api:${region}:${account}:${this.deployment.apiId}/$default/`;
    const routes = patterns.map(routeInArn);
    const grant = Grant.addToPrincipal({
      grantee: this.principal,
      actions: ['execute-api:Invoke'],
      resourceArns: routes.map((route) => prefix + route),
    });
    for (const pattern of patterns) {
      this.granted.set(pattern, grant);
    }
    acknowledgeWildcards(this.deployment, grant, this.principal, prefix, routes);
  }

  private reserve(patterns: string[], what: string, canSplit: boolean): void {
    if (!this.identity || patterns.length === 0) {
      return;
    }
    const { construct, kind } = this.identity;
    const size = sum(patterns.map((pattern) => `"${LONGEST_ARN_PREFIX}${routeInArn(pattern)}",`.length));
    const taken = sum(construct.node.metadata.filter((entry) => entry.type === INLINE_SIZE_KEY).map((entry) => entry.data));
    if (taken + size > INLINE_POLICY_SIZES[kind]) {
      fail(
        construct,
        `${what} does not fit into the ${kind}'s inline policy: grants may take ${INLINE_POLICY_SIZES[kind]} characters, and would take ` +
          `${taken + size}. ${advice(kind, canSplit || size <= INLINE_POLICY_SIZES[kind])}`,
      );
    }
    construct.node.addMetadata(INLINE_SIZE_KEY, size);
  }
}

/** Returns how to make a grant fit. `canSplit` is false if the grant for a single name is already too large. */
function advice(kind: Identity['kind'], canSplit: boolean): string {
  const managed = '`spillway policy RIGHT NAME --format typescript` prints a grant as managed policies, which have more space';
  if (kind !== 'role') {
    return `Use the narrower grants of a Subscription, or grant to a role, which has more space. ${managed}`;
  }
  if (!canSplit) {
    return `Allow only the requests that the role makes, with grantRoutes. ${managed}`;
  }
  return `Grant one prefix such as "shop.*" for all topics, use the narrower grants of a Subscription, or use several roles. ${managed}`;
}

/**
 * The CDK names the inline policy of an imported role or user after construct paths, so the stacks of one app would overwrite and
 * delete each other's. A name that the app has chosen with `defaultPolicyName` stays.
 */
function nameImportedPolicy(principal: IConstruct): void {
  if (Resource.isOwnedResource(principal)) {
    return;
  }
  for (const child of principal.node.children) {
    const policy = child.node.defaultChild;
    if (/^(Default)?Policy/.test(child.node.id) && CfnPolicy.isCfnPolicy(policy)) {
      // The stack's name could be too long, so this is the last part of its ID.
      policy.policyName = `Policy${child.node.addr.slice(0, 18)}-${Fn.select(2, Fn.split('/', Aws.STACK_ID))}`;
    }
  }
}

function identityOf(principal: IPrincipal): Identity | undefined {
  if (!Construct.isConstruct(principal)) {
    return undefined;
  }
  const arns = principal.policyFragment.principalJson.AWS;
  if (arns?.length !== 1) {
    return undefined;
  }
  const [arn] = arns;
  const is = (kind: string): boolean => `${kind}Arn` in principal || arn.includes(`:${kind}/`);
  return { construct: principal, arn, kind: (['group', 'user'] as const).find(is) ?? 'role' };
}

/** Turns "GET /v1/topics" into "GET/v1/topics". */
function routeInArn(pattern: string): string {
  return pattern.replace(/^ANY /i, '* ').replace(' ', '');
}

function sum(numbers: number[]): number {
  return numbers.reduce((total, n) => total + n, 0);
}
