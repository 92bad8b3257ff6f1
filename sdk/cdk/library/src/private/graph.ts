import { CfnResource, Stack } from 'aws-cdk-lib';

/**
 * The order in which CloudFormation and the CDK deploy the resources and stacks of a finished app. It is valid only in a validation,
 * because the CDK adds the dependencies that follow from references just before.
 */
export class DependencyGraph {
  private readonly direct = new Map<CfnResource, CfnResource[]>();
  private readonly logicalIds = new Map<Stack, Map<string, CfnResource>>();

  /** Makes `later` wait for `earlier`, unless it does already. Returns false, and changes nothing, if that would close a cycle. */
  public order(earlier: CfnResource, later: CfnResource): boolean {
    const [first, second] = [withNestedStacks(earlier), withNestedStacks(later)];
    for (const a of first) {
      const b = second.find((resource) => resource.stack === a.stack);
      if (b) {
        return this.orderResources(a, b);
      }
    }
    return orderStacks(first.at(-1)!.stack, second.at(-1)!.stack);
  }

  private orderResources(earlier: CfnResource, later: CfnResource): boolean {
    const next = (resource: CfnResource): CfnResource[] => this.dependenciesOf(resource);
    if (reaches(earlier, later, next)) {
      return false;
    }
    if (!reaches(later, earlier, next)) {
      later.addResourceDependency(earlier);
      next(later).push(earlier);
    }
    return true;
  }

  private dependenciesOf(resource: CfnResource): CfnResource[] {
    if (!this.direct.has(resource)) {
      // The CDK has no public way to read all properties of a resource, with its overrides.
      // oxlint-disable-next-line no-underscore-dangle
      const { Resources = {} } = resource.stack.resolve((resource as any)._toCloudFormation());
      const known = this.resourcesOf(resource.stack);
      this.direct.set(resource, [...new Set(referencesIn(Resources))].flatMap((id) => known.get(id) ?? []));
    }
    return this.direct.get(resource)!;
  }

  private resourcesOf(stack: Stack): Map<string, CfnResource> {
    if (!this.logicalIds.has(stack)) {
      const own = stack.node.findAll().filter((node): node is CfnResource => CfnResource.isCfnResource(node) && node.stack === stack);
      this.logicalIds.set(stack, new Map(own.map((resource) => [stack.resolve(resource.logicalId), resource])));
    }
    return this.logicalIds.get(stack)!;
  }
}

function orderStacks(earlier: Stack, later: Stack): boolean {
  if (reaches(earlier, later, (stack) => stack.dependencies)) {
    return false;
  }
  later.addStackDependency(earlier, 'a grant of Spillway');
  return true;
}

/** Returns a resource, and then the resources of the nested stacks that contain it. */
function withNestedStacks(resource: CfnResource): CfnResource[] {
  const parent = resource.stack.nestedStackResource;
  return parent ? [resource, ...withNestedStacks(parent)] : [resource];
}

function reaches<T>(from: T, to: T, next: (node: T) => T[]): boolean {
  const seen = new Set([from]);
  for (const node of seen) {
    next(node).forEach((other) => seen.add(other));
  }
  return seen.has(to);
}

/** Returns the logical IDs and parameters that a part of a template names. */
function referencesIn(value: unknown): string[] {
  if (typeof value !== 'object' || value === null) {
    return [];
  }
  return Object.entries(value).flatMap(([key, child]) => [...namedBy(key, [child].flat()), ...referencesIn(child)]);
}

function namedBy(key: string, values: any[]): string[] {
  switch (key) {
    case 'DependsOn':
      return values;
    case 'Ref':
    case 'Fn::GetAtt':
      return typeof values[0] === 'string' ? [values[0].split('.')[0]] : [];
    case 'Fn::Sub':
      return [...String(values[0]).matchAll(/\$\{(\w+)/g)].map((match) => match[1]);
    default:
      return [];
  }
}
