import { Aws, Stack } from 'aws-cdk-lib';
import { CfnParameter } from 'aws-cdk-lib/aws-ssm';
import { IConstruct } from 'constructs';
import type { IDeployment } from '../deployment';
import { LIMITS } from './tables.generated';

/** Whether the wildcards of a pattern stop at slashes (narrow), or match them as in IAM (wide). */
export type Matching = 'narrow' | 'wide';

interface GrantRecord extends Record<Matching, string[]> {
  readonly parameter: CfnParameter;
}

/**
 * The patterns that one role or user was granted, in Parameter Store. An IAM wildcard also matches slashes, so the deployment
 * checks requests against these records too.
 */
export class Records {
  private readonly records: GrantRecord[] = [];

  constructor(
    private readonly deployment: IDeployment,
    private readonly principal: IConstruct,
    private readonly principalArn: string,
  ) {}

  public get parameters(): CfnParameter[] {
    return this.records.map((record) => record.parameter);
  }

  public add(patterns: string[], matching: Matching): void {
    for (const pattern of patterns) {
      if (!this.records.some((record) => record[matching].includes(pattern))) {
        const last = this.records.at(-1);
        // The limit leaves space for the principal, whose text is not known yet.
        const record = last && encode('', last).length + pattern.length < LIMITS.recordSize ? last : this.addRecord();
        record[matching].push(pattern);
        record.parameter.value = encode(this.principalArn, record);
      }
    }
  }

  private addRecord(): GrantRecord {
    const id = `SpillwayGrants${this.deployment.node.addr.slice(0, 10)}${this.principal.node.addr.slice(0, 18)}${this.records.length}`;
    const parameter = new CfnParameter(Stack.of(this.principal), id, {
      // The ID comes from construct paths, which are the same in each stack to which one app is deployed.
      name: `/spillway/${this.deployment.apiId}/grants/${Aws.STACK_NAME}-${id}`,
      type: 'String',
      value: '',
      description: 'Routes of Spillway that a role or user was granted',
    });
    // An inserted grant pushes patterns to the next record, which must therefore be deployed first.
    this.records.at(-1)?.parameter.node.addDependency(parameter);
    const record = { parameter, narrow: [], wide: [] };
    this.records.push(record);
    return record;
  }
}

function encode(principal: string, { narrow, wide }: GrantRecord): string {
  return JSON.stringify({ principal, narrow: narrow.length > 0 ? narrow : undefined, wide: wide.length > 0 ? wide : undefined });
}
