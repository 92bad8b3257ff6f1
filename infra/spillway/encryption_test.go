package spillway_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awskms"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssqs"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
)

const (
	currentKey  = "arn:aws:kms:eu-west-1:111122223333:key/current"
	previousKey = "arn:aws:kms:eu-west-1:111122223333:key/previous"
)

func newKeyStack(t *testing.T) (awscdk.App, awscdk.Stack) {
	t.Helper()
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	return app, awscdk.NewStack(app, jsii.String("A"), &awscdk.StackProps{Env: &awscdk.Environment{Region: jsii.String("eu-west-1")}})
}

// synthWithKeys returns a deployment with an SQS source, and with imported keys where their ARNs are not empty.
func synthWithKeys(t *testing.T, props spillway.Props, current, previous string) *template {
	t.Helper()
	app, stack := newKeyStack(t)
	props.CodeDir = codeDir(t)
	if current != "" {
		props.EncryptionKey = awskms.Key_FromKeyArn(stack, jsii.String("Current"), &current)
	}
	if previous != "" {
		props.PreviousEncryptionKeys = []awskms.IKey{awskms.Key_FromKeyArn(stack, jsii.String("Previous"), &previous)}
	}
	s, err := spillway.New(stack, "Spillway", &props)
	if err != nil {
		t.Fatal(err)
	}
	s.AddSQSSource("orders", awssqs.Queue_FromQueueArn(stack, jsii.String("Queue"), jsii.String("arn:aws:sqs:eu-west-1:111122223333:incoming")))
	return parse(t, app, "A")
}

// wantKeyRights compares the KMS rights of all roles with what AWS's documentation requires. docs/reference/aws.md links the pages.
func wantKeyRights(t *testing.T, tpl *template, keys ...string) {
	t.Helper()
	logs := []string{"logs kms:Decrypt", "logs kms:DescribeKey", "logs kms:GenerateDataKey"}
	reader := slices.Concat([]string{"dynamodb kms:Decrypt"}, logs, []string{"s3 kms:Decrypt"})
	writer := slices.Concat(reader, []string{"s3 kms:GenerateDataKey"})
	wanted := map[string][]string{
		"Produce": writer, "Consume": writer, "Sqs": writer, "Compactor": writer, "Source": writer,
		"Leader": reader, "Provider": reader, "KeyGuard": logs, "Schedule": nil,
	}
	if n := len(tpl.all("AWS::IAM::Role")); n != len(wanted) {
		t.Errorf("%d roles, want %d", n, len(wanted))
	}
	for name, rights := range wanted {
		var got []string
		for _, policy := range tpl.one(t, "AWS::IAM::Role", "Spillway"+name).at("Policies").([]any) {
			for _, st := range at(policy, "PolicyDocument.Statement").([]any) {
				for _, action := range texts(at(st, "Action")) {
					if !strings.HasPrefix(action, "kms:") {
						continue
					}
					via := fmt.Sprint(at(st, "Condition.StringEquals.kms:ViaService"))
					got = append(got, strings.TrimSuffix(via, ".eu-west-1.amazonaws.com")+" "+action)
					if resources := texts(at(st, "Resource")); !slices.Equal(resources, keys) {
						t.Errorf("%s may %s with %v, want %v", name, action, resources, keys)
					}
				}
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, rights) {
			t.Errorf("%s has the rights %q, want %q", name, got, rights)
		}
	}
}

func wantLogKey(t *testing.T, tpl *template, key any) {
	t.Helper()
	for _, group := range tpl.all("AWS::Logs::LogGroup") {
		want(t, group, map[string]any{"KmsKeyId": key})
	}
}

// wantNamedKey checks the key that the functions name in their writes.
func wantNamedKey(t *testing.T, tpl *template, key any) {
	t.Helper()
	for _, f := range tpl.all("AWS::Lambda::Function") {
		if !strings.Contains(f.ID, "KeyGuard") { // it uses no store
			want(t, f, map[string]any{"Environment.Variables.SPILLWAY_KMS_KEY": key})
		}
	}
}

const bucketEncryption = "BucketEncryption.ServerSideEncryptionConfiguration.0."

func TestKeyEncryptsStoresAndLogs(t *testing.T) {
	tpl := synthWithKeys(t, spillway.Props{}, currentKey, previousKey)
	wantNamedKey(t, tpl, currentKey)
	want(t, tpl.one(t, "AWS::S3::Bucket", ""), map[string]any{
		bucketEncryption + "BucketKeyEnabled":                             true,
		bucketEncryption + "ServerSideEncryptionByDefault.SSEAlgorithm":   "aws:kms",
		bucketEncryption + "ServerSideEncryptionByDefault.KMSMasterKeyID": currentKey,
	})
	want(t, tpl.one(t, "AWS::DynamoDB::Table", ""), map[string]any{
		"SSESpecification": map[string]any{"SSEEnabled": true, "SSEType": "KMS", "KMSMasterKeyId": currentKey},
	})
	wantLogKey(t, tpl, currentKey)
	wantKeyRights(t, tpl, currentKey, previousKey)
	want(t, tpl.one(t, "Custom::SpillwayKmsKeys", ""), map[string]any{"KmsKey": currentKey, "PreviousKmsKeys": previousKey})
}

func TestRemovedKeyKeepsItsRights(t *testing.T) {
	tpl := synthWithKeys(t, spillway.Props{}, "", previousKey)
	want(t, tpl.one(t, "AWS::S3::Bucket", ""), map[string]any{bucketEncryption + "ServerSideEncryptionByDefault.SSEAlgorithm": "AES256"})
	want(t, tpl.one(t, "AWS::DynamoDB::Table", ""), map[string]any{"SSESpecification": map[string]any{"SSEEnabled": false}})
	wantLogKey(t, tpl, nil)
	wantNamedKey(t, tpl, nil)
	wantKeyRights(t, tpl, previousKey)
}

func TestKeyWithExistingStorage(t *testing.T) {
	tpl := synthWithKeys(t, spillway.Props{Existing: &spillway.Existing{BucketName: "old-bucket", TableName: "old-table"}}, currentKey, "")
	wantNamedKey(t, tpl, currentKey)
	wantLogKey(t, tpl, currentKey)
	wantKeyRights(t, tpl, currentKey)
}

// Everything that a key changes must wait for the guard, except the guard's own role and log.
func TestKeyGuardPrecedesEveryUseOfAKey(t *testing.T) {
	plain, tpl := synthWithKeys(t, spillway.Props{}, "", ""), synthWithKeys(t, spillway.Props{}, currentKey, previousKey)
	if text := string(mustJSON(t, plain)); strings.Contains(text, "kms:") || strings.Contains(text, "SSESpecification") {
		t.Error("a stack without a key has KMS rights or settings")
	}
	guard := plain.one(t, "Custom::SpillwayKmsKeys", "")
	fn := plain.one(t, "AWS::Lambda::Function", "KeyGuard")
	want(t, guard, map[string]any{"ServiceToken.Fn::GetAtt.0": fn.ID})
	want(t, fn, map[string]any{"Code": function(t, plain, spillway.Provider).at("Code")})
	want(t, plain.one(t, "AWS::IAM::Role", "KeyGuard"), map[string]any{"Policies.0.PolicyName": "log", "Policies.1": nil})

	waiting := map[string]bool{guard.ID: true}
	for count := 0; count != len(waiting); {
		count = len(waiting)
		for id, r := range tpl.Resources {
			text := string(mustJSON(t, []any{r.Properties, r.DependsOn}))
			if slices.ContainsFunc(slices.Collect(maps.Keys(waiting)), func(other string) bool { return strings.Contains(text, `"`+other+`"`) }) {
				waiting[id] = true
			}
		}
	}
	for id, r := range tpl.Resources {
		changes := fmt.Sprint(r.Properties) != fmt.Sprint(plain.Resources[id].Properties)
		if ofGuard := strings.Contains(id, "KeyGuard"); ofGuard && waiting[id] || !ofGuard && changes && !waiting[id] {
			t.Errorf("%s waits for the guard = %t", id, waiting[id])
		}
	}
}

func mustJSON(t *testing.T, v any) []byte {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestKeysOfTheAppAllowCloudWatchLogs(t *testing.T) {
	app, stack := newKeyStack(t)
	_, err := spillway.New(stack, "Spillway", &spillway.Props{
		CodeDir: codeDir(t), EncryptionKey: awskms.NewKey(stack, jsii.String("Current"), nil),
		PreviousEncryptionKeys: []awskms.IKey{awskms.NewKey(stack, jsii.String("Previous"), nil)},
	})
	if err != nil {
		t.Fatal(err)
	}
	tpl := parse(t, app, "A")
	for _, name := range []string{"Current", "Previous"} {
		key := tpl.one(t, "AWS::KMS::Key", name)
		want(t, key, map[string]any{
			"KeyPolicy.Statement.1.Action": []any{"kms:Encrypt", "kms:Decrypt", "kms:ReEncrypt*", "kms:GenerateDataKey*", "kms:DescribeKey"},
			"KeyPolicy.Statement.2":        nil,
		})
		if _, service := target(t, key.at("KeyPolicy.Statement.1.Principal.Service")); !strings.HasPrefix(service, "logs.eu-west-1.") {
			t.Errorf("%s allows the service %s", name, service)
		}
		if _, groups := target(t, key.at("KeyPolicy.Statement.1.Condition.ArnLike.kms:EncryptionContext:aws:logs:arn")); !strings.HasSuffix(groups, ":log-group:*") {
			t.Errorf("%s allows the log groups %s", name, groups)
		}
	}
}

func TestAliasIsRefused(t *testing.T) {
	_, stack := newKeyStack(t)
	for name, props := range map[string]spillway.Props{
		"imported": {EncryptionKey: awskms.Alias_FromAliasName(stack, jsii.String("Imported"), jsii.String("alias/queue"))},
		"created":  {PreviousEncryptionKeys: []awskms.IKey{awskms.NewKey(stack, jsii.String("Key"), nil).AddAlias(jsii.String("alias/old"))}},
		"as a key": {EncryptionKey: awskms.Key_FromKeyArn(stack, jsii.String("Arn"), jsii.String("arn:aws:kms:eu-west-1:111122223333:alias/queue"))},
	} {
		props.CodeDir = codeDir(t)
		if _, err := spillway.New(stack, "Spillway", &props); err == nil || !strings.Contains(err.Error(), "not an alias") {
			t.Errorf("%s: error %v, want advice about aliases", name, err)
		}
	}
}
