package selftest

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
)

func TestJSONHasNothingIdentifying(t *testing.T) {
	for text, secret := range map[string]string{
		"account 123456789012 is closed":                                 "123456789012",
		"arn:aws:sts::123456789012:assumed-role/dev/alice may not":       "alice",
		"lacks s3:PutObject on arn:aws-cn:s3:::acme/uploads":             "acme",
		`Put "https://store/key?X-Amz-Signature=f00d": EOF`:              "f00d",
		"GET /blobs/key?expires=1&mac=f00d":                              "f00d",
		"Authorization: Bearer f00d":                                     "f00d",
		"unknown key ASIAABCDEFGH23456777":                               "ABCDEFGH",
		"the token t0k+n is invalid":                                     "t0k+n",
		"echo=xlong.s3cret/with-parts":                                   "with-parts",
		"no route to queuehost":                                          "queuehost",
		"dial tcp: lookup minio on 10.1.2.3:53: no such host":            "minio",
		"dial tcp 10.1.2.3:443: refused":                                 "10.1.2.3",
		"dial tcp [2001:db8::7]:443: refused":                            "db8",
		"database acme:5432/queue is down":                               "acme",
		"x509: certificate is valid for one, acme, not three":            "acme",
		"host abc123.execute-api.eu-west-1.amazonaws.com is not allowed": "abc123",
	} {
		r := Report{Results: []Result{{Message: text, Fix: text}}}
		r.Hide("t0k+n", "", "long.s3cret/with-parts", "http://queuehost:8080")
		if got := string(must(json.Marshal(r.Redacted()))); strings.Contains(got, secret) {
			t.Errorf("%q is in %s", secret, got)
		}
		if !strings.Contains(r.Text(), text) {
			t.Errorf("the text report lost %q", text)
		}
	}
}

func TestStackFindingsKeepTheirAdvice(t *testing.T) {
	var r Report
	r.AddStack(&doctor.Facts{
		Schedules: map[doctor.Function]doctor.Fact[doctor.Schedule]{doctor.Leader: {Value: doctor.Schedule{State: "DISABLED"}}},
		Refused: map[doctor.Function]doctor.Fact[[]doctor.Permission]{
			doctor.Produce: {Value: []doctor.Permission{{Action: "dynamodb:PutItem", Resource: "arn:aws:dynamodb:eu-west-1:123456789012:table/t"}}},
		},
	})
	got := strings.Join(strings.Fields(r.Redacted().Text()), " ")
	for _, want := range []string{
		"fail schedule.leader is disabled: the leader does not run fix: enable it",
		"fail rights.produce lacks dynamodb:PutItem on arn:aws:dynamodb:[hidden] fix: deploy again",
		"not checked rights.caller", "not checked endpoints",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is not in %s", want, got)
		}
	}
}

func TestAddresses(t *testing.T) {
	got := Addresses(map[string]string{"ApiUrl": "a", "FunctionUrl": "f", "SqsFunctionUrl": "s", "Settings": `{"sqsKeys":"k"}`})
	if !slices.Equal(got, []Address{{"gateway", "a", "a"}, {"function URL", "f", "s"}}) {
		t.Errorf("with keys: %v", got)
	}
	got = Addresses(map[string]string{"ApiUrl": "a", "Settings": `{}`})
	if !slices.Equal(got, []Address{{"gateway", "a", ""}}) {
		t.Errorf("without keys: %v", got)
	}
}
