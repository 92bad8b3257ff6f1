package spillway

import (
	"strconv"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awss3"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/config/stacks"
)

// bucketCORS lets the pages of Props.CORSOrigins use presigned URLs of the stack's own bucket.
func (s *Spillway) bucketCORS() *[]*awss3.CorsRule {
	if len(s.props.CORSOrigins) == 0 {
		return nil
	}
	rule := stacks.CORSRule(stacks.CORSRulePrefix+*awscdk.Aws_STACK_NAME(), s.props.CORSOrigins)
	var methods []awss3.HttpMethods
	for _, method := range rule.AllowedMethods {
		methods = append(methods, awss3.HttpMethods(method))
	}
	return &[]*awss3.CorsRule{{
		Id:             rule.ID,
		AllowedMethods: &methods,
		AllowedOrigins: jsii.Strings(rule.AllowedOrigins...),
		AllowedHeaders: jsii.Strings(rule.AllowedHeaders...),
		ExposedHeaders: jsii.Strings(rule.ExposeHeaders...),
		MaxAge:         jsii.Number(*rule.MaxAgeSeconds),
	}}
}

// addBucketCORS adds the resource for the rules that cannot be a property of the bucket (see stacks.ApplyBucketCORS): those of an
// existing bucket, and that of Props.UploadOrigins. Nothing may depend on it, because an origin may depend on the app's functions.
//
// It exists without origins too. Each change and its rollback are then updates, which know the rules before and after.
func (s *Spillway) addBucketCORS() {
	awscdk.NewCfnResource(s.Construct, jsii.String("BucketCors"), &awscdk.CfnResourceProps{
		Type: jsii.String(stacks.BucketCORSType),
		Properties: &map[string]any{
			"ServiceToken": s.Functions[Provider].FunctionArn(), "ServiceTimeout": providerTimeout(),
			"Bucket": s.Bucket.BucketName(), "Existing": strconv.FormatBool(s.props.Existing != nil),
			"Origins": strings.Join(s.props.CORSOrigins, ","), "UploadOrigins": strings.Join(s.props.UploadOrigins, ","),
		},
	})
}
