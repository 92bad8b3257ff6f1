package sqsapi_test

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestAttributesWithoutEffectAreLoggedAndShown(t *testing.T) {
	simulate(t, func(f *fixture) {
		f, log := f.logging()
		codes := func(text string) string {
			return strings.Join(regexp.MustCompile(`not_encrypted|policy_not_enforced`).FindAllString(text, -1), " ")
		}
		want := func(logged, shown string) {
			f.Helper()
			f.wantEqual(codes(log.String()), logged)
			f.wantEqual(strings.Contains(log.String(), "alias/"), false)
			log.Reset()
			time.Sleep(2 * time.Minute) // the overview is a cache
			for _, path := range []string{"/v1/topics/q", "/v1/topics/q/subscriptions/sqs", "/v1/overview"} {
				body := f.serve(request("GET", path, "")).Body.String()
				f.wantEqual(path+" "+codes(body), path+" "+shown)
				f.wantEqual(strings.Contains(body, `"problems"`), false)
			}
		}
		q := f.create("q", "KmsMasterKeyId", "alias/aws/sqs")
		want("not_encrypted", "not_encrypted")
		f.create("q", "KmsMasterKeyId", "alias/aws/sqs")
		f.wantEqual(f.setAttribute(q, "KmsMasterKeyId", "alias/aws/sqs"), "")
		want("", "not_encrypted")
		f.wantEqual(f.setAttribute(q, "Policy", policyOf(tlsDenial)), "")
		want("policy_not_enforced", "not_encrypted policy_not_enforced")
		f.wantEqual(f.setAttribute(q, "Policy", "")+f.setAttribute(q, "KmsMasterKeyId", "")+f.setAttribute(q, "SqsManagedSseEnabled", "false"), "")
		f.wantEqual(f.setAttribute(q, "Policy", "no JSON"), "InvalidAttributeValue")
		want("", "")
		f.wantEqual(f.errorCode("AddPermission", fields{"QueueUrl": q, "Label": "l", "AWSAccountIds": []string{"123456789012"}, "Actions": []string{"*"}}), "")
		want("", "")
		f.wantEqual(f.errorCode("RemovePermission", fields{"QueueUrl": q, "Label": "l"})+f.setAttribute(q, "SqsManagedSseEnabled", "True"), "")
		want("not_encrypted", "not_encrypted")
	})
}
