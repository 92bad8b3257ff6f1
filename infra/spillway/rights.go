package spillway

import (
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"
	"github.com/cdklabs/cdk-nag-go/cdknag/v2"
)

// resourceRights lists the actions that a function may perform on one resource.
type resourceRights struct {
	// On is "table", "bucket", a function, or a prefix of the bucket's objects: "batches/*".
	On string
	// Actions are IAM actions.
	Actions []string
}

// rightsOf lists what f may do, besides writing its own log and, for Consume, invoking Spillway.FanOut.
// docs/reference/aws.md lists the same; a test compares both with the template.
//
// IAM has no TransactWriteItems: a transaction needs the right for each of its operations. Submitting an
// upload, dead-lettering and the first lease of a segment check a record without changing it, which is
// ConditionCheckItem.
//
// BatchGetItem reads several records at once: the heads of a topic's segments, archived ones, and which keys have leaves.
//
// Produce reads batches/ to find out whether a put with an unknown outcome took effect. The leader reads objects for the keys and
// headers of the messages that it redrives. Consume writes the batches that triggers forward, and copies uploaded bodies,
// large ones in parts.
//
// Produce completes and aborts the multipart uploads of clients, and so does Consume, which serves all routes at a function
// URL and the uploads of large results. The compactor aborts the abandoned ones. The leader writes no object, because the
// announcement of an end is small enough for a payload record.
//
// All functions that read objects need ListBucket: without it S3 returns 403 instead of 404 for a missing object, and a
// replaced batch would look like a missing permission. It has no condition on the prefix, which S3 would ignore.
func rightsOf(f Function) []resourceRights {
	write := []string{"dynamodb:GetItem", "dynamodb:Query", "dynamodb:PutItem", "dynamodb:UpdateItem"}
	all := slices.Concat(write, []string{"dynamodb:DeleteItem"})
	check, batchGet := "dynamodb:ConditionCheckItem", "dynamodb:BatchGetItem"
	list := resourceRights{"bucket", []string{"s3:ListBucket"}}
	read := []string{"s3:GetObject"}
	upload := resourceRights{"uploads/*", []string{"s3:GetObject", "s3:PutObject", "s3:ListMultipartUploadParts", "s3:AbortMultipartUpload"}}
	wake := resourceRights{"leader", []string{"lambda:InvokeFunction"}} // to have a topic's load evaluated
	dispatch := resourceRights{"consume", wake.Actions}                 // for triggers, also after a job is settled
	switch f {
	case Produce:
		return []resourceRights{
			{"table", append(write, check, batchGet)},
			list,
			{"batches/*", []string{"s3:GetObject", "s3:PutObject"}},
			upload,
			wake,
			dispatch,
		}
	case Consume:
		return []resourceRights{
			{"table", append(all, check, batchGet)},
			list,
			{"batches/*", []string{"s3:GetObject", "s3:PutObject"}},
			upload,
			{"segments/*", read},
			wake,
			dispatch,
		}
	case SQS:
		return []resourceRights{{"table", append(all, check, batchGet)}, list, {"batches/*", []string{"s3:GetObject", "s3:PutObject"}}, {"uploads/*", read}, {"segments/*", read}, wake, dispatch}
	case Leader:
		return []resourceRights{{"table", append(all, check, batchGet)}, list, {"batches/*", read}, {"uploads/*", read}, {"segments/*", read}, dispatch}
	case Provider:
		bucket := resourceRights{"bucket", append(list.Actions, "s3:GetBucketCORS", "s3:PutBucketCORS")}
		return []resourceRights{{"table", append(all, check, batchGet)}, bucket, {"batches/*", read}, {"uploads/*", read}, {"segments/*", read}, wake, dispatch}
	case Compactor:
		collect := []string{"s3:GetObject", "s3:DeleteObject"}
		write := slices.Concat(collect, []string{"s3:PutObject", "s3:AbortMultipartUpload"})
		return []resourceRights{
			{"table", append(all, check, batchGet)},
			list,
			{"batches/*", slices.Concat(collect, []string{"s3:PutObject"})}, // it copies delayed jobs out of the objects of finished ones
			{"uploads/*", slices.Concat(collect, []string{"s3:AbortMultipartUpload"})},
			{"segments/*", write},
			{"files/*", write},
		}
	}
	return nil
}

// sourceRights lists what the function of an SQS source may do. It runs Produce's code, but handles no uploads, conditional
// appends or edits of delayed messages, which are Produce's only uses of ConditionCheckItem.
func sourceRights() []resourceRights {
	rights := slices.DeleteFunc(rightsOf(Produce), func(r resourceRights) bool { return r.On == "uploads/*" })
	for i, r := range rights {
		rights[i].Actions = slices.DeleteFunc(r.Actions, func(action string) bool { return action == "dynamodb:ConditionCheckItem" })
	}
	return rights
}

// statements returns the IAM statements for rights in this deployment.
func (s *Spillway) statements(rights []resourceRights) []awsiam.PolicyStatement {
	var out []awsiam.PolicyStatement
	for _, r := range rights {
		resource := s.Table.TableArn()
		switch {
		case r.On == "bucket":
			resource = s.Bucket.BucketArn()
		case r.On == string(Consume):
			continue // see allowDispatch
		case r.On == "leader":
			resource = s.Functions[Leader].FunctionArn()
		case strings.HasSuffix(r.On, "/*"):
			resource = s.Bucket.ArnForObjects(jsii.String(r.On))
		}
		out = append(out, allow(r.Actions, resource))
	}
	return out
}

// acceptObjectWildcards suppresses the findings about the object prefixes that rights name.
func (s *Spillway) acceptObjectWildcards(on constructs.IConstruct, rights []resourceRights) {
	for _, r := range rights {
		if prefix, ok := strings.CutSuffix(r.On, "/*"); ok {
			s.accept(on, finding{
				rule: "AwsSolutions-IAM5",
				what: []string{`^Resource::.*\/` + prefix + `\/\*$`},
				why:  "Objects get random names; the function may touch those under " + prefix + "/ and no others.",
			})
		}
	}
}

func allow(actions []string, resource *string) awsiam.PolicyStatement {
	return awsiam.NewPolicyStatement(&awsiam.PolicyStatementProps{
		Actions: jsii.Strings(actions...), Resources: &[]*string{resource},
	})
}

// finding is an accepted finding of cdk-nag, with the reason.
type finding struct {
	// rule is the rule's id.
	rule string
	// what optionally narrows the suppression, with regular expressions over the finding's ID.
	what []string
	why  string
}

// accept suppresses a finding in the template. It is part of the construct, so that apps that embed it get a clean report.
func (s *Spillway) accept(on constructs.IConstruct, f finding) {
	sup := &cdknag.NagPackSuppression{Id: jsii.String(f.rule), Reason: jsii.String(f.why)}
	if len(f.what) > 0 {
		var applies []any
		for _, expr := range f.what {
			applies = append(applies, &cdknag.RegexAppliesTo{Regex: jsii.String("/" + expr + "/")})
		}
		sup.AppliesTo = &applies
	}
	cdknag.NagSuppressions_AddResourceSuppressions(on, &[]*cdknag.NagPackSuppression{sup}, jsii.Bool(true))
}
