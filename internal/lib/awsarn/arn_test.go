package awsarn_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
)

const prefix = "arn:aws:sqs:us-east-1:111122223333:"

func TestQueueARNs(t *testing.T) {
	for name, tc := range map[string]struct {
		text, queue string
		wellFormed  bool
	}{
		"on AWS":          {prefix + "jobs.fifo", "jobs.fifo", true},
		"short account":   {"arn:aws:sqs:local:0:jobs", "jobs", false},
		"empty elements":  {"arn::sqs:::jobs", "jobs", false},
		"space in name":   {prefix + "a b", "a b", false},
		"no name":         {text: prefix},
		"seven elements":  {text: prefix + "jobs:more"},
		"another service": {text: "arn:aws:sns:us-east-1:111122223333:jobs"},
		"another scheme":  {text: "urn:aws:sqs:us-east-1:111122223333:jobs"},
		"plain name":      {text: "jobs"},
	} {
		t.Run(name, func(t *testing.T) {
			arn, ok := awsarn.Parse("sqs", tc.text)
			if ok != (tc.queue != "") || arn.Name != tc.queue || arn.WellFormed() != tc.wellFormed {
				t.Errorf("got %+v, parsed %t, well-formed %t; want %+v", arn, ok, arn.WellFormed(), tc)
			}
		})
	}
}

func TestOnlySQSValidatesTheCount(t *testing.T) {
	for count, valid := range map[string]bool{`3`: true, `"3"`: true, `"many"`: false, `[]`: false} {
		text := `{"maxReceiveCount":` + count + `,"deadLetterTargetArn":"dead"}`
		policy, err := awsarn.ParseRedrivePolicy(text)
		if (err == nil) != valid || valid && policy != (awsarn.RedrivePolicy{Target: "dead", Count: "3"}) {
			t.Errorf("%s for SQS: got %+v, %v", text, policy, err)
		}
		if got := awsarn.RedriveTarget(text); got != "dead" {
			t.Errorf("%s for SNS: got the target %q, want dead", text, got)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(prefix + "jobs")
	f.Add(`{"deadLetterTargetArn":"dead","maxReceiveCount":3}`)
	f.Fuzz(func(t *testing.T, text string) {
		if a, ok := awsarn.Parse("sqs", text); ok && text != "arn:"+a.Partition+":sqs:"+a.Region+":"+a.Account+":"+a.Name {
			t.Errorf("got the elements %+v", a)
		}
		if policy, err := awsarn.ParseRedrivePolicy(text); err == nil && policy.Target != awsarn.RedriveTarget(text) {
			t.Errorf("SQS reads the target %q, and SNS %q", policy.Target, awsarn.RedriveTarget(text))
		}
		expanded, name := awsarn.ExpandRedriveTarget(text, prefix)
		if again, nameAgain := awsarn.ExpandRedriveTarget(expanded, prefix); again != expanded || nameAgain != name {
			t.Errorf("a second expansion changed %s (%q) to %s (%q)", expanded, name, again, nameAgain)
		}
	})
}
