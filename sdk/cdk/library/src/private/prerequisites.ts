// A grant names topics in plain text, so CloudFormation would otherwise update a function long before it has created them and the API.
import { Annotations, CfnResource, Stack, Stage } from 'aws-cdk-lib';
import { CfnManagedPolicy, CfnPolicy, Grant, IGrantable } from 'aws-cdk-lib/aws-iam';
import { Construct, Dependable, IConstruct, IDependable } from 'constructs';
import type { IDeployment } from '../deployment';
import { Declarations } from './declarations';
import { definitionOf } from './functions';
import { DependencyGraph } from './graph';

/** One call that has granted routes. */
export interface Granted {
  readonly deployment: IDeployment;
  readonly grantable: IGrantable;
  readonly grant: Grant;
  /** Each has the form "METHOD PATH". */
  readonly patterns: string[];
  /** The parameters that record the grantee's routes. */
  readonly records: IDependable[];
}

/** Says that `waiter` should be deployed after `resource`. */
interface Wait {
  readonly waiter: CfnResource;
  readonly resource: CfnResource;
  /** Set if a function is known to need the resource. It describes the resource in a warning. */
  readonly needed?: string;
}

const grantsOfStages = new WeakMap<Stage, Granted[]>();

/**
 * Makes a grantee wait for what it is granted, wherever that closes no cycle. Only a validation can tell, because it runs when the app is
 * complete and its references are resolved.
 */
export function awaitPrerequisites(granted: Granted): void {
  const owner = [granted.grantable, granted.grantable.grantPrincipal].find((each) => Construct.isConstruct(each));
  const stage = owner && Stage.of(owner);
  if (!stage) {
    return;
  }
  const all = grantsOfStages.get(stage) ?? [];
  if (all.length === 0) {
    grantsOfStages.set(stage, all);
    stage.node.addValidation({
      validate() {
        addDependencies(stage, all);
        return [];
      },
    });
  }
  all.push(granted);
}

function addDependencies(stage: Stage, all: Granted[]): void {
  // A stack cannot depend on one of another stage.
  const constructs = stage.node.findAll().filter((node) => Stage.of(node) === stage);
  const waits = all.flatMap((granted) => waitsOf(granted, constructs)).filter(({ resource }) => Stage.of(resource) === stage);
  const graph = new DependencyGraph();
  const warned = new Set<CfnResource>();
  // Any dependency between stacks rules out its opposite, so those that are needed go first.
  for (const { waiter, resource, needed } of waits.toSorted((a, b) => Number(!a.needed) - Number(!b.needed))) {
    if (!graph.order(resource, waiter) && needed && !warned.has(waiter)) {
      warned.add(waiter);
      Annotations.of(waiter).addWarningV2(
        'spillway:deployedBeforeGranted',
        `the function may be deployed before ${needed}, because ${resource.node.path} depends on the function or on its stack. ` +
          "Remove that dependency, for example by declaring the topics in the function's stack or in one of their own",
      );
    }
  }
}

function waitsOf({ deployment, grantable, grant, patterns, records }: Granted, constructs: IConstruct[]): Wait[] {
  const direct = definitionOf(grantable);
  const functions = (direct ? [direct] : constructs.filter((node) => definitionOf(node) === node && hasRole(node, grantable))).map(
    (fn) => fn.node.defaultChild as CfnResource,
  );
  // Containers and state machines wait for the policies of their roles.
  const policies = direct ? [] : resourcesOf([grant]).filter((each) => CfnPolicy.isCfnPolicy(each) || CfnManagedPolicy.isCfnManagedPolicy(each));
  const declarations = constructs.filter((node): node is Declarations => node instanceof Declarations && node.belongsTo(deployment));
  const { api = [], ready = [] } = deployment.resources ?? {};
  const ofDeployment = resourcesOf([...api, ...ready]);

  return [...functions, ...policies].flatMap((waiter) => {
    const need = (what: string): string | undefined => (functions.includes(waiter) ? what : undefined);
    const declared = namesIn(patterns).flatMap((name) =>
      declarations
        // A grant on all topics would otherwise follow every service of the app.
        .filter((resource) => resource.declares(name) && (name !== '*' || resource.stack === Stack.of(waiter)))
        .map((resource) => ({ waiter, resource, needed: name.includes('*') ? undefined : need(`${name} exists`) })),
    );
    return [
      ...declared,
      ...ofDeployment.map((resource) => ({ waiter, resource, needed: need('the API of Spillway works') })),
      ...(functions.includes(waiter) ? resourcesOf(records) : []).map((resource) => ({ waiter, resource })),
    ];
  });
}

function hasRole(fn: IConstruct, grantable: IGrantable): boolean {
  return definitionOf(fn)?.grantPrincipal === grantable.grantPrincipal;
}

/** Returns the topics in the paths of routes, and the subscriptions that they name exactly, as TOPIC/SUBSCRIPTION. */
function namesIn(patterns: string[]): string[] {
  const names = patterns.flatMap((pattern) => {
    const [, topic, subscription] = /^\S+ \/v1\/topics\/([^/]+)(?:\/subscriptions\/([^/*]+)(?:\/|$))?/.exec(pattern) ?? [];
    return [topic, subscription && `${topic}/${subscription}`];
  });
  return [...new Set(names)].filter((name) => name !== undefined);
}

function resourcesOf(dependables: IDependable[]): CfnResource[] {
  return dependables
    .flatMap((dependable) => Dependable.of(dependable).dependencyRoots)
    .flatMap((root) => root.node.findAll())
    .filter((node) => CfnResource.isCfnResource(node));
}
