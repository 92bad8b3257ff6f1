package deployed

import (
	"fmt"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
)

// Tool is a way to deploy Spillway. The zero value means that it is unknown.
type Tool int

// The tools.
const (
	// Program is `spillway deploy`.
	Program Tool = iota + 1
	// Make is `make deploy`.
	Make
	// Template is the template of a release, deployed by Terraform, the AWS CLI or the like.
	Template
	// NestedTemplate is the template of a release in a nested stack, as SAM deploys it.
	NestedTemplate
	// CDKLibrary is a user's app with the package spillway-cdk-deployment, in TypeScript or Python.
	CDKLibrary
	// GoConstruct is a user's app with the package infra/spillway.
	GoConstruct
)

// The names by which `spillway deploy` is recognized.
const (
	// CodeBucketPrefix starts the name of its default bucket for releases.
	CodeBucketPrefix = "spillway-releases-"
	// ChangeSetPrefix starts the names of its change sets.
	ChangeSetPrefix = "spillway-"
)

// standaloneTool returns the tool that has last deployed a stack which has nothing but a deployment.
func standaloneTool(stack *types.Stack) Tool {
	bucket, fromRelease := parameterOf(stack, CodeBucketParameter)
	switch {
	case !fromRelease:
		return Make
	case stack.ParentId != nil:
		return NestedTemplate
	case strings.HasPrefix(bucket, CodeBucketPrefix), strings.Contains(aws.ToString(stack.ChangeSetId), ":changeSet/"+ChangeSetPrefix):
		return Program
	}
	return Template
}

// Manager is what deploys a stack. Its methods give advice in the terms of that tool, because it would undo a change by any other.
type Manager struct {
	Tool Tool
	// Stack is the name of the stack that the user deploys: for a nested stack, that of its root.
	Stack string
}

func managerOf(stack *types.Stack, tool Tool) Manager {
	name := aws.ToString(stack.StackName)
	if parts := strings.Split(aws.ToString(stack.RootId), "/"); len(parts) == 3 { // arn:…:stack/NAME/ID
		name = parts[1]
	}
	return Manager{tool, name}
}

// IsApp reports whether the deployment is part of a user's CDK app.
func (m Manager) IsApp() bool { return m.Tool == CDKLibrary || m.Tool == GoConstruct }

// Redeploy says how to deploy the stack as it is, in a command or a phrase.
func (m Manager) Redeploy() string {
	switch m.Tool {
	case Program:
		return "spillway deploy --stack " + m.Stack
	case Make:
		return MakeDeploy(map[string]string{"stack": m.Stack})
	case Template, NestedTemplate:
		return "update stack " + m.Stack + " with the tool that has deployed it, such as Terraform or SAM"
	case CDKLibrary, GoConstruct:
		return "run cdk deploy in the app of stack " + m.Stack
	}
	return "make deploy, or spillway deploy with a release"
}

// Setting names a setting of docs/reference/aws.md as the tool does. It does not know the constructs' names of the KMS keys.
func (m Manager) Setting(name string) string {
	switch m.Tool {
	case Template, NestedTemplate:
		return "the template's parameter " + name
	case CDKLibrary:
		return "the construct's property " + name
	case GoConstruct:
		return "Props." + strings.ToUpper(name[:1]) + strings.Replace(name[1:], "Url", "URL", 1)
	}
	return "the setting " + name
}

// Change says how to change one setting, in a command or a phrase.
func (m Manager) Change(name, value string) string {
	switch m.Tool {
	case Program:
		return m.Redeploy() + " --set " + Quote(name+"="+value)
	case Make: // a release may lack some of the stack's settings
		return MakeDeploy(map[string]string{"stack": m.Stack, name: value})
	case Template, NestedTemplate, CDKLibrary, GoConstruct:
		return fmt.Sprintf("set %s to %s, and %s", m.Setting(name), value, m.Redeploy())
	}
	return "deploy with the setting " + name + "=" + value
}

// SwitchStore says how to make the stack use another table of its bucket in place of the table old, in a command or a phrase.
func (m Manager) SwitchStore(bucket, table, old string) string {
	var change string
	switch m.Tool {
	case Program:
		return fmt.Sprintf("%s --set bucket=%s --set table=%s --replace-store %s", m.Redeploy(), bucket, table, old)
	case Make:
		return fmt.Sprintf("make deploy CONTEXT='-c stack=%s -c bucket=%s -c table=%s -replace-store %s'", m.Stack, bucket, table, old)
	case CDKLibrary:
		change = fmt.Sprintf("the construct's properties table to Table.fromTableName(stack, 'RestoredTable', '%s') "+
			"and bucket to Bucket.fromBucketName(stack, 'RestoredBucket', '%s') (in Python: from_table_name, from_bucket_name)", table, bucket)
	case GoConstruct:
		change = fmt.Sprintf("Props.Existing to &spillway.Existing{BucketName: %q, TableName: %q}", bucket, table)
	default:
		change = fmt.Sprintf("the template's parameters table to %s and bucket to %s", table, bucket)
	}
	return "set " + change + ", and " + m.Redeploy()
}

// KeepData says how to stop the stack from deleting the table and the bucket that it no longer has, in a command or a phrase.
func (m Manager) KeepData() string {
	if m.IsApp() {
		return m.Change("destroyData", "false")
	}
	return m.Change("data", "keep")
}
