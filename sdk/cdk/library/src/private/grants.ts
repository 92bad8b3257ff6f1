import { Token } from 'aws-cdk-lib';
import { Grant, IGrantable } from 'aws-cdk-lib/aws-iam';
import type { IDeployment } from '../deployment';
import { Right } from '../right';
import { fail } from './errors';
import { definitionOf, provideEndpoint } from './functions';
import { Grantee } from './grantee';
import { isName } from './names';
import { RIGHTS, SETTLE_ROUTES } from './tables.generated';

/** The routes of a right. Each is a method and a path, with `{name}` for the topic or link. */
export interface RightRoutes {
  readonly routes: string[];
  /** The routes for the name `*`, which include those that show or affect other topics. */
  readonly routesForAll: string[];
  /** The kinds of names for which IAM alone would allow more than the right, because its wildcards also match slashes. */
  readonly needsRecord: NameKind[];
}

type NameKind = 'exact' | 'prefix' | 'all';

export function expand(routes: string[], name: string, subscription = ''): string[] {
  return routes.map((route) => route.replace('{name}', () => name).replace('{subscription}', () => subscription));
}

export function grantRight(deployment: IDeployment, grantable: IGrantable, right: Right, names: string[]): Grant {
  const { routes, routesForAll, needsRecord } = RIGHTS[right] ?? fail(deployment, `${JSON.stringify(right)} is not a Right`);
  if (names.length === 0) {
    fail(deployment, 'a grant needs a name; "*" stands for all topics');
  }
  const grantee = granteeOf(deployment, grantable);
  for (const name of names) {
    if (!Token.isUnresolved(name) && !isName(name.replace(/\*$/, 'x'))) {
      fail(deployment, `${JSON.stringify(name)} is not a topic's name, a prefix such as "shop.*", or "*"`);
    }
    if (!grantee.hasRecords && needsRecord.includes(kindOf(name))) {
      fail(deployment, `the right ${right} on ${name} needs a role or user of a stack in this region, because IAM alone would allow more`);
    }
  }
  const patterns = names.flatMap((name) => (name === '*' ? routesForAll : expand(routes, name)));
  return grantee.allow(grantable, patterns, 'narrow', `the right ${right} on ${names.join(', ')}`, names.length > 1);
}

export function grantSettle(deployment: IDeployment, grantable: IGrantable, topic: string, subscription: string): Grant {
  return grantExact(deployment, grantable, expand(SETTLE_ROUTES, topic, subscription), `settling ${topic}/${subscription}`);
}

/** Allows routes that IAM cannot mistake for others, so that any principal may get them. `what` describes them in an error. */
export function grantExact(deployment: IDeployment, grantable: IGrantable, routes: string[], what: string): Grant {
  return granteeOf(deployment, grantable).allow(grantable, routes, 'narrow', what);
}

export function grantRoutes(deployment: IDeployment, grantable: IGrantable, routes: string[]): Grant {
  if (routes.length === 0) {
    fail(deployment, 'a grant needs a route');
  }
  for (const route of routes) {
    if (!/^\S+ \//.test(route)) {
      fail(deployment, `the route ${JSON.stringify(route)} must be a method and a path, as in "GET /v1/topics"`);
    }
  }
  return granteeOf(deployment, grantable).allow(grantable, routes, 'wide', routes.join(', '));
}

function kindOf(name: string): NameKind {
  if (name === '*') {
    return 'all';
  }
  return name.endsWith('*') ? 'prefix' : 'exact';
}

function granteeOf(deployment: IDeployment, grantable: IGrantable): Grantee {
  if (deployment.resources?.usesTokens) {
    fail(deployment, 'a grant would have no effect, because callers are authorized by tokens; give the caller a token instead');
  }
  const fn = definitionOf(grantable);
  if (fn) {
    provideEndpoint(fn, deployment);
  }
  return Grantee.of(deployment, grantable);
}
