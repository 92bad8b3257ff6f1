import { Aws, CfnResource, Stack, Token } from 'aws-cdk-lib';
import * as dynamodb from 'aws-cdk-lib/aws-dynamodb';
import * as s3 from 'aws-cdk-lib/aws-s3';
import { CfnInclude } from 'aws-cdk-lib/cloudformation-include';
import { Construct } from 'constructs';
import { Deployment, DeploymentResources } from 'spillway-cdk';
import { allowLogsToUseKey, checkKey } from './encryption';
import { acknowledgeSuppressions, removeConditionSuppressions } from './nag';
import { checkFunctionUrlRegion, parameterValues } from './parameters';
import { addArchives, include, readTemplate } from './release';
import { destroyWithStack, warnOfPartialRemoval } from './removal';
import { Auth, SpillwaySettings } from './settings.generated';
import { Evaluator, JsonObject } from './template';

/** The properties of a deployment. */
export interface SpillwayProps extends SpillwaySettings {
  /**
   * The prefix of the CloudFormation exports, which other apps pass to `Deployment.fromStack`.
   *
   * Each further deployment in a stack needs its own.
   *
   * @default - the name of the stack
   */
  readonly exportPrefix?: string;
  /**
   * Deletes the table, the bucket with all messages, and the logs when the construct or its stack is deleted. Use it for trials.
   *
   * It must have been deployed before `cdk destroy`. Renaming or moving the construct then deletes the data too.
   *
   * @default false
   */
  readonly destroyData?: boolean;
}

/**
 * Deploys Spillway: its API, functions, table, bucket and alarms.
 *
 * The table, the bucket and the logs are retained when the construct or its stack is deleted, unless `destroyData` is set.
 */
export class Spillway extends Deployment {
  public readonly url: string;
  public readonly apiId: string;
  public readonly providerArn: string;
  public readonly dispatcherRoleArn: string;
  public readonly resources?: DeploymentResources;
  /** The bucket with the messages. */
  public readonly bucket: s3.IBucket;
  /** The table with the records of topics, segments and subscriptions. */
  public readonly table: dynamodb.ITable;
  /** The function URL of the API, which has no gateway charge. It exists only with `functionUrls` or the lean preset. */
  public readonly functionUrl?: string;
  /** The function URL of the SQS and SNS APIs. It also needs `sqsKeys`. */
  public readonly sqsFunctionUrl?: string;

  private readonly exportPrefix: string;

  constructor(scope: Construct, id: string, props: SpillwayProps = {}) {
    super(scope, id);
    this.exportPrefix = props.exportPrefix ?? Aws.STACK_NAME;
    const { resources, outputs } = this.evaluate(props);
    Object.values(resources).forEach(removeConditionSuppressions);
    const included = include(this, 'Default', { Resources: resources, Outputs: outputs });
    this.keepLogicalIds(included, Object.keys(resources));
    const all = Object.keys(resources).map((name) => included.getResource(name));
    all.forEach(acknowledgeSuppressions);
    if (props.destroyData) {
      destroyWithStack(all, props.permissionsBoundary);
    } else {
      warnOfPartialRemoval(all);
    }
    for (const key of new Set([props.encryptionKey ?? [], props.previousEncryptionKeys ?? []].flat())) {
      checkKey(Stack.of(this), key);
      allowLogsToUseKey(Stack.of(this), key);
    }

    const output = (name: string): string => Token.asString(included.getOutput(name).value);
    this.url = output('ApiUrl');
    this.apiId = output('ApiId');
    this.providerArn = output('ProviderArn');
    this.dispatcherRoleArn = output('DispatcherRoleArn');
    this.functionUrl = outputs.FunctionUrl && output('FunctionUrl');
    this.sqsFunctionUrl = outputs.SqsFunctionUrl && output('SqsFunctionUrl');
    this.bucket = props.bucket ?? s3.Bucket.fromBucketAttributes(this, 'Bucket', { bucketName: output('BucketName') });
    this.table = props.table ?? dynamodb.Table.fromTableAttributes(this, 'Table', { tableName: output('TableName') });
    this.resources = {
      tableName: this.table.tableName,
      // The provider calls no route, and needs no alarm. The CORS rules may have to wait for the functions of the app.
      ready: all.filter(({ cfnResourceType: type }) => !/^(AWS::ApiGatewayV2::|AWS::CloudWatch::|Custom::SpillwayBucketCors$)/.test(type)),
      api: lastOfChains(all.filter(({ cfnResourceType: type }) => /^AWS::ApiGatewayV2::(Route|Stage)$/.test(type))),
      usesTokens: props.auth === Auth.JWT,
    };
  }

  /** Returns the resources and outputs of the release's template for these settings. */
  private evaluate(props: SpillwayProps): Record<'resources' | 'outputs', Record<string, JsonObject>> {
    const template = readTemplate();
    try {
      this.checkExportPrefix();
      if (props.destroyData && (props.bucket || props.table)) {
        throw new Error(
          'destroyData cannot be combined with an existing bucket and table. To switch a deployed stack to them, ' +
            'first deploy without destroyData and without them: a single deployment would delete its data',
        );
      }
      const values = parameterValues(template, props);
      const codeBucket = addArchives(new Construct(this, 'Code'), template, values.arch);
      const evaluator = new Evaluator(template, { ...values, codeBucket });
      // The output Settings is for `spillway deploy`, which does not manage this stack.
      const { Settings: _, ...outputs } = evaluator.section('Outputs');
      if (outputs.FunctionUrl !== undefined) {
        checkFunctionUrlRegion(Stack.of(this).region);
      }
      for (const [name, output] of Object.entries(outputs)) {
        output.Export &&= { Name: `${this.exportPrefix}-${name}` };
      }
      return { resources: evaluator.section('Resources'), outputs };
    } catch (error) {
      throw new Error(`${this.node.path}: ${(error as Error).message}`, { cause: error });
    }
  }

  private checkExportPrefix(): void {
    const stack = Stack.of(this);
    const normalized = (prefix: string): string => (prefix === Aws.STACK_NAME ? stack.stackName : prefix);
    for (const other of stack.node.findAll()) {
      if (other instanceof Spillway && other !== this && Stack.of(other) === stack) {
        if (normalized(other.exportPrefix) === normalized(this.exportPrefix)) {
          throw new Error(`${other.node.path} has exports of the same names: give one of the two deployments another exportPrefix`);
        }
      }
    }
  }

  /**
   * The template's logical IDs are those of a construct named Spillway at the top of a stack. In that place they are kept,
   * so that this construct can take over such a stack. Anywhere else the CDK derives them from the path, as usual.
   */
  private keepLogicalIds(included: CfnInclude, ids: string[]): void {
    if (this.node.id === 'Spillway' && this.node.scope === Stack.of(this)) {
      for (const id of ids) {
        included.getResource(id).overrideLogicalId(id);
      }
    }
  }
}

/** Leaves out the resources for which others of the list wait. The routes are created in a few long chains. */
function lastOfChains(resources: CfnResource[]): CfnResource[] {
  const awaited = new Set(resources.flatMap((resource) => [...resource.obtainDependencies(), ...resource.node.dependencies]));
  return resources.filter((resource) => !awaited.has(resource));
}
