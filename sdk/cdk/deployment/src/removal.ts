// Lets the deletion of a stack take the deployment's data with it.
import { Annotations, CfnDeletionPolicy, CfnResource, RemovalPolicy, Token } from 'aws-cdk-lib';
import { CfnTable } from 'aws-cdk-lib/aws-dynamodb';
import { IManagedPolicy, PermissionsBoundary } from 'aws-cdk-lib/aws-iam';
import { CfnFunction } from 'aws-cdk-lib/aws-lambda';
import { CfnBucket, CfnBucketPolicy, mixins } from 'aws-cdk-lib/aws-s3';

/** The ID, in the stack, of the CDK's function that empties buckets. */
const AUTO_DELETE_PROVIDER = 'Custom::S3AutoDeleteObjectsCustomResourceProvider';

/** The end of the logical ID of the resource that empties the bucket, in a stack of the Go construct. */
const EMPTIER_SUFFIX = 'AutoDeleteObjectsCustomResource287B2E4A';

/** Takes the resources of a deployment that has its own table and bucket. */
export function destroyWithStack(resources: CfnResource[], boundary?: IManagedPolicy): void {
  for (const resource of resources.filter(({ cfnOptions }) => cfnOptions.deletionPolicy !== undefined)) {
    resource.applyRemovalPolicy(RemovalPolicy.DESTROY);
  }
  resources.find((resource) => CfnTable.isCfnTable(resource))!.deletionProtectionEnabled = false;

  const bucket = resources.find((resource) => CfnBucket.isCfnBucket(resource))!;
  useStringsForResources(resources.find((resource) => CfnBucketPolicy.isCfnBucketPolicy(resource))!);
  bucket.with(new mixins.BucketAutoDeleteObjects());
  // `spillway restore` looks for this name. With another, taking over such a stack would also delete its resource, and so its messages.
  const emptier = bucket.node.findAll().find((node): node is CfnResource => node !== bucket && CfnResource.isCfnResource(node))!;
  emptier.overrideLogicalId(bucket.stack.resolve(bucket.logicalId).replace(/[0-9A-F]{8}([0-9A-F]{8})?$/, `${EMPTIER_SUFFIX}$1`));
  // CloudFormation deletes in the opposite order, so the bucket is emptied after its writers are gone.
  for (const fn of resources.filter((resource) => CfnFunction.isCfnFunction(resource) && resource.environment !== undefined)) {
    fn.node.addDependency(emptier);
  }
  if (boundary) {
    PermissionsBoundary.of(bucket.stack.node.findChild(AUTO_DELETE_PROVIDER)).apply(boundary);
  }
}

/** The CDK can add a statement only to a policy whose references are encoded as strings. Those of an included template are objects. */
function useStringsForResources(policy: CfnBucketPolicy): void {
  for (const statement of policy.policyDocument.Statement) {
    statement.Resource = [statement.Resource].flat().map((resource) => Token.asString(resource));
  }
}

/** Warns if the app has changed only the table's removal policy, with which CloudFormation fails halfway through deleting the stack. */
export function warnOfPartialRemoval(resources: CfnResource[]): void {
  const table = resources.find((resource) => CfnTable.isCfnTable(resource));
  table?.node.addValidation({
    validate() {
      if (table.cfnOptions.deletionPolicy === CfnDeletionPolicy.DELETE && table.deletionProtectionEnabled === true) {
        Annotations.of(table).addWarningV2(
          'spillway:partialRemoval',
          'a removal policy cannot delete the protected table or a bucket with messages; set destroyData to delete both with the stack',
        );
      }
      return [];
    },
  });
}
