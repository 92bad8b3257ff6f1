package spillway

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awskms"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
)

// keys returns the current and the previous KMS keys.
func (p *Props) keys() []awskms.IKey {
	if p.EncryptionKey == nil {
		return p.PreviousEncryptionKeys
	}
	return append([]awskms.IKey{p.EncryptionKey}, p.PreviousEncryptionKeys...)
}

func keyARNs(keys []awskms.IKey) (arns []string) {
	for _, key := range keys {
		arns = append(arns, *key.KeyArn())
	}
	return arns
}

func (p *Props) validateKeys() error {
	for _, key := range p.keys() {
		if key == nil {
			return errors.New("PreviousEncryptionKeys must not contain nil")
		}
		_, isAlias := key.(awskms.IAlias)
		arn := *key.KeyArn()
		if isAlias || strings.Contains(arn, ":alias/") || !awsarn.IsKMSKey(arn) && !*awscdk.Token_IsUnresolved(arn) {
			return fmt.Errorf("EncryptionKey and PreviousEncryptionKeys: each %s, or with awskms.Key_FromLookup", awsarn.KMSKeyRule)
		}
	}
	return nil
}

// keyStatements returns what a function with these rights may do with the KMS keys. docs/reference/aws.md lists the same,
// with AWS's documentation of each right.
//
// All keys have the same rights, because the bucket still uses a previous key during a switch and after its rollback, and
// so do the multipart uploads that began earlier. There is no condition on the encryption context, which depends on whether
// an object has a Bucket Key. The role's other rights already limit it to this table, bucket and log.
func (s *Spillway) keyStatements(rights []resourceRights) []awsiam.PolicyStatement {
	may := func(prefix string) bool {
		return slices.ContainsFunc(rights, func(r resourceRights) bool {
			return slices.ContainsFunc(r.Actions, func(action string) bool { return strings.HasPrefix(action, prefix) })
		})
	}
	var statements []awsiam.PolicyStatement
	// The names of services end in amazonaws.com in every partition.
	allowVia := func(service string, actions ...string) {
		statements = append(statements, awsiam.NewPolicyStatement(&awsiam.PolicyStatementProps{
			Actions: jsii.Strings(actions...), Resources: jsii.Strings(keyARNs(s.props.keys())...),
			Conditions: &map[string]any{"StringEquals": map[string]any{"kms:ViaService": service + "." + *s.stack.Region() + ".amazonaws.com"}},
		}))
	}
	if may("dynamodb:") {
		allowVia("dynamodb", "kms:Decrypt")
	}
	if may("s3:PutObject") {
		allowVia("s3", "kms:Decrypt", "kms:GenerateDataKey")
	} else if may("s3:GetObject") {
		allowVia("s3", "kms:Decrypt")
	}
	allowVia("logs", "kms:Decrypt", "kms:DescribeKey", "kms:GenerateDataKey")
	return statements
}

// allowLogsToUseKeys adds CloudWatch Logs to the policies of the keys that the app creates. It leaves imported keys unchanged.
func (s *Spillway) allowLogsToUseKeys() {
	for _, key := range s.props.keys() {
		// The groups cannot be named, because they depend on the key.
		groups := s.stack.FormatArn(&awscdk.ArnComponents{
			Service: jsii.String("logs"), Resource: jsii.String("log-group"), ArnFormat: awscdk.ArnFormat_COLON_RESOURCE_NAME, ResourceName: jsii.String("*"),
		})
		key.AddToResourcePolicy(awsiam.NewPolicyStatement(&awsiam.PolicyStatementProps{
			Principals: &[]awsiam.IPrincipal{awsiam.NewServicePrincipal(jsii.String("logs."+*s.stack.Region()+"."+*s.stack.UrlSuffix()), nil)},
			Actions:    jsii.Strings("kms:Encrypt", "kms:Decrypt", "kms:ReEncrypt*", "kms:GenerateDataKey*", "kms:DescribeKey"),
			Resources:  jsii.Strings("*"),
			Conditions: &map[string]any{"ArnLike": map[string]any{"kms:EncryptionContext:aws:logs:arn": groups}},
		}), jsii.Bool(true))
	}
}

// addKeyGuard adds the resource that refuses an unsafe change of keys (see stacks.CheckKMSKeys). It exists without a key too,
// because a resource cannot refuse its own removal. Provider cannot serve it, because that function depends on the stores.
//
// The guard's own log group is the first resource to use a key, so a key that CloudWatch Logs cannot use fails the
// deployment before the stores change.
func (s *Spillway) addKeyGuard() {
	fn := s.newFunction(Provider, functionSpec{
		id: "KeyGuard", name: "key guard", description: "Spillway: refuses a change of KMS keys that would leave messages unreadable",
		settings: FunctionProps{MemoryMiB: 256, Timeout: time.Minute},
	})
	current := ""
	if key := s.props.EncryptionKey; key != nil {
		current = *key.KeyArn()
	}
	s.keyGuard = awscdk.NewCfnResource(s.Construct, jsii.String("KmsKeys"), &awscdk.CfnResourceProps{
		Type: jsii.String(stacks.KMSKeysType),
		Properties: &map[string]any{
			"ServiceToken": fn.FunctionArn(), "ServiceTimeout": "660", // longer than the maximum age of the function's events
			"KmsKey": current, "PreviousKmsKeys": strings.Join(keyARNs(s.props.PreviousEncryptionKeys), ","),
		},
	})
}

// afterKeyGuard keeps a resource from changing until the guard has accepted the keys. The roles need no such dependency,
// because they refer to their log groups.
func (s *Spillway) afterKeyGuard(c constructs.IConstruct) {
	if s.keyGuard != nil { // nil while the guard's own function is added
		c.Node().DefaultChild().Node().AddDependency(s.keyGuard)
	}
}
