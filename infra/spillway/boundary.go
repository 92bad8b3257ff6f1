package spillway

import (
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"
)

// autoDeleteProviderID is the ID, in the stack, of the CDK's function that empties the bucket with Props.DestroyData.
const autoDeleteProviderID = "Custom::S3AutoDeleteObjectsCustomResourceProvider"

// applyPermissionsBoundary sets the boundary of every role. The CDK applies it during the synthesis, so it also covers
// the roles that are added to the construct later.
func (s *Spillway) applyPermissionsBoundary() {
	boundary := s.props.PermissionsBoundary
	if boundary == nil {
		return
	}
	awsiam.PermissionsBoundary_Of(s.Construct).Apply(boundary)
	if provider := s.stack.Node().TryFindChild(jsii.String(autoDeleteProviderID)); provider != nil && s.props.DestroyData {
		awsiam.PermissionsBoundary_Of(provider).Apply(boundary)
	}
}
