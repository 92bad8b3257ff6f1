import { Fn, Stack, Token } from 'aws-cdk-lib';
import { Grant, IGrantable } from 'aws-cdk-lib/aws-iam';
import { Construct, IConstruct, IDependable } from 'constructs';
import { Declarations, identifyByStackName } from './private/declarations';
import { grantRight, grantRoutes } from './private/grants';
import { Right } from './right';

/** What a service needs of a deployment of Spillway. */
export interface IDeployment extends IConstruct {
  /** The URL of the API. It ends in a slash. */
  readonly url: string;
  /** The ID of the API at API Gateway. */
  readonly apiId: string;
  /** The function that applies declarations. Whoever may invoke it is an administrator. */
  readonly providerArn: string;
  /** The role that invokes the functions of triggers. */
  readonly dispatcherRoleArn: string;
  /** Set if this app creates the deployment. */
  readonly resources?: DeploymentResources;

  /**
   * Gives a right on topics and links. A function also gets `SPILLWAY_ENDPOINT`, unless it has that variable.
   *
   * @param names each is a name, a prefix such as `shop.*`, or `*` for all
   */
  grant(grantee: IGrantable, right: Right, ...names: string[]): Grant;

  /**
   * Allows single routes. A function also gets `SPILLWAY_ENDPOINT`, unless it has that variable.
   *
   * @param routes each is a method and a path, as in `GET /v1/topics/orders/triggers`. A wildcard also matches slashes
   */
  grantRoutes(grantee: IGrantable, ...routes: string[]): Grant;

  /**
   * Lets a removal or rollback delete the topics, subscriptions and job queues that a stack has created, with their messages.
   *
   * By default they stay, and only the triggers go. A topic stays in any case while something else uses it.
   */
  deleteDataOnRemoval(stack: Stack): void;
}

/** What topics and grants must know about a deployment that their own app creates. */
export interface DeploymentResources {
  /** The name of the table. Declarations are applied again when it changes. */
  readonly tableName: string;
  /** What must exist before the provider can apply declarations. None of it may be conditional. */
  readonly ready: IDependable[];
  /**
   * What must exist besides `ready` before the API answers. Functions with grants wait for both.
   *
   * @default - nothing
   */
  readonly api?: IDependable[];
  /**
   * Whether callers are authorized by tokens, so that IAM grants have no effect.
   *
   * @default false
   */
  readonly usesTokens?: boolean;
}

/** A deployment of Spillway. To create one, use the class `Spillway` of the package spillway-cdk-deployment. */
export abstract class Deployment extends Construct implements IDeployment {
  /**
   * Refers to a deployment in the same account and region, through the exports of its stack.
   *
   * @param stackName the name of the deployment's stack, or the prefix of its exports if that differs
   */
  public static fromStack(scope: Construct, id: string, stackName: string): IDeployment {
    return new ImportedDeployment(scope, id, stackName);
  }

  public abstract readonly url: string;
  public abstract readonly apiId: string;
  public abstract readonly providerArn: string;
  public abstract readonly dispatcherRoleArn: string;
  public abstract readonly resources?: DeploymentResources;

  public grant(grantee: IGrantable, right: Right, ...names: string[]): Grant {
    return grantRight(this, grantee, right, names);
  }

  public grantRoutes(grantee: IGrantable, ...routes: string[]): Grant {
    return grantRoutes(this, grantee, routes);
  }

  public deleteDataOnRemoval(stack: Stack): void {
    Declarations.of(stack, this).deleteDataOnRemoval();
  }
}

class ImportedDeployment extends Deployment {
  public readonly url: string;
  public readonly apiId: string;
  public readonly providerArn: string;
  public readonly dispatcherRoleArn: string;
  public readonly resources?: DeploymentResources;

  constructor(scope: Construct, id: string, prefix: string) {
    super(scope, id);
    this.url = Fn.importValue(`${prefix}-ApiUrl`);
    this.apiId = Fn.importValue(`${prefix}-ApiId`);
    this.providerArn = Fn.importValue(`${prefix}-ProviderArn`);
    this.dispatcherRoleArn = Fn.importValue(`${prefix}-DispatcherRoleArn`);
    if (!Token.isUnresolved(prefix)) {
      identifyByStackName(this, prefix);
    }
  }
}
