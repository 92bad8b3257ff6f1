package stacks_test

import (
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// corsBucket is the part of S3 that stores a bucket's CORS configuration.
type corsBucket struct {
	configuration string
	methods       []string
	// refusal is the error code of the first refusals requests.
	refusal  string
	refusals int
}

func (b *corsBucket) Do(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	refuse := func(code string) {
		w.WriteHeader(http.StatusForbidden)
		_, _ = w.WriteString("<Error><Code>" + code + "</Code></Error>")
	}
	b.methods = append(b.methods, r.Method)
	switch {
	case len(b.methods) <= b.refusals:
		refuse(b.refusal)
	case r.Method == http.MethodGet && b.configuration == "":
		refuse("NoSuchCORSConfiguration")
	case r.Method == http.MethodGet:
		_, _ = w.WriteString(b.configuration)
	case r.Method == http.MethodDelete:
		b.configuration = ""
	default:
		body, err := io.ReadAll(r.Body)
		b.configuration = string(body)
		return w.Result(), err
	}
	return w.Result(), nil
}

// newCORSBucket takes the rules in the form of corsBucket.rules.
func newCORSBucket(rules string) *corsBucket {
	b := &corsBucket{}
	for rule := range strings.FieldsSeq(rules) {
		id, origin, _ := strings.Cut(rule, "=")
		b.configuration += fmt.Sprintf("<CORSRule><ID>%s</ID><AllowedMethod>GET</AllowedMethod><AllowedOrigin>%s</AllowedOrigin></CORSRule>", id, origin)
	}
	if rules != "" {
		b.configuration = "<CORSConfiguration>" + b.configuration + "</CORSConfiguration>"
	}
	return b
}

// rules returns "ID=ORIGIN,ORIGIN" for each rule.
func (b *corsBucket) rules() string {
	var parsed struct {
		CORSRule []struct {
			ID            string
			AllowedOrigin []string
		}
	}
	_ = xml.Unmarshal([]byte(b.configuration), &parsed) // an empty one has no rules
	var rules []string
	for _, rule := range parsed.CORSRule {
		rules = append(rules, rule.ID+"="+strings.Join(rule.AllowedOrigin, ","))
	}
	return strings.Join(rules, " ")
}

func (b *corsBucket) handle(t *testing.T, kind string, old, now map[string]any) (stacks.Result, error) {
	client := s3.New(s3.Options{Region: "eu-west-1", BaseEndpoint: aws.String("http://127.0.0.1"), UsePathStyle: true, HTTPClient: b})
	return stacks.ApplyBucketCORS(t.Context(), client, stacks.Event{
		RequestType: kind, StackID: "arn:aws:cloudformation:eu-west-1:111122223333:stack/Shop/1", LogicalResourceID: "Cors",
		PhysicalResourceID: "given", ResourceProperties: now, OldResourceProperties: old,
	})
}

func corsOf(bucket string, existing bool, origins, uploadOrigins string) map[string]any {
	return map[string]any{"Bucket": bucket, "Existing": fmt.Sprint(existing), "Origins": origins, "UploadOrigins": uploadOrigins}
}

func TestBucketCORS(t *testing.T) {
	own := func(origins, uploads string) map[string]any { return corsOf("b", false, origins, uploads) }
	existing := func(origins, uploads string) map[string]any { return corsOf("b", true, origins, uploads) }
	for name, c := range map[string]struct {
		kind                    string
		old, now                map[string]any
		before, after, requests string
	}{
		"no origins":              {"Create", nil, existing("", ""), "theirs=x", "theirs=x", ""},
		"the bucket has its rule": {"Update", own("a", ""), own("b", ""), "spillway-Shop=b", "spillway-Shop=b", ""},
		"uploads":                 {"Create", nil, own("", "u,v"), "", "spillway-Shop/uploads=u,v", "GET PUT"},
		"uploads after the bucket has replaced its rules": {
			"Update", own("a", "u"), own("b", "u"), "spillway-Shop=b", "spillway-Shop=b spillway-Shop/uploads=u", "GET PUT",
		},
		"the last rule goes":    {"Update", own("", "u"), own("", ""), "spillway-Shop/uploads=u", "", "GET DELETE"},
		"an existing bucket":    {"Create", nil, existing("a", ""), "theirs=x spillway-Other=y", "theirs=x spillway-Other=y spillway-Shop=a", "GET PUT"},
		"a restore":             {"Update", own("a", ""), existing("b", ""), "spillway-Shop=a", "spillway-Shop=b", "GET PUT"},
		"a restore without any": {"Update", own("a", ""), existing("", ""), "spillway-Shop=a", "", "GET DELETE"},
		"a restore's rollback":  {"Update", existing("b", ""), own("a", ""), "spillway-Shop=b", "spillway-Shop=a", "GET PUT"},
		"origins are dropped":   {"Update", existing("a", ""), existing("", ""), "theirs=x spillway-Shop=a", "theirs=x", "GET PUT"},
		"another bucket":        {"Update", corsOf("former", true, "a", ""), existing("", ""), "theirs=x", "theirs=x", ""},
		"removal":               {"Delete", nil, existing("a", "u"), "spillway-Shop=a theirs=x spillway-Shop/uploads=u", "theirs=x", "GET PUT"},
		"removal leaves the bucket's own rule": {
			"Delete", nil, own("a", "u"), "spillway-Shop=a spillway-Shop/uploads=u", "spillway-Shop=a", "GET PUT",
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newCORSBucket(c.before)
			result, err := b.handle(t, c.kind, c.old, c.now)
			if requests := strings.Join(b.methods, " "); err != nil || b.rules() != c.after || requests != c.requests {
				t.Errorf("got the rules %q after [%s] and %v, want %q after [%s]", b.rules(), requests, err, c.after, c.requests)
			}
			if want := map[bool]string{false: "cors-b", true: "given"}[c.kind == "Delete"]; result.Version != want {
				t.Errorf("the physical ID is %q, want %q", result.Version, want)
			}
		})
	}
}

func TestRefusedBucketCORS(t *testing.T) {
	for name, c := range map[string]struct {
		kind, refusal string
		refusals      int
		want          string
	}{
		"a new right":            {"Create", "AccessDenied", 3, "spillway-Shop=a [] <nil>"},
		"no right":               {"Create", "AccessDenied", 100, "need s3:GetBucketCORS and s3:PutBucketCORS on the bucket b"},
		"the rollback of that":   {"Delete", "AccessDenied", 100, "delete any whose ID starts with spillway-Shop] <nil>"},
		"a missing bucket":       {"Create", "NoSuchBucket", 100, "NoSuchBucket"},
		"the bucket was deleted": {"Delete", "NoSuchBucket", 100, " [] <nil>"},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				b := &corsBucket{refusal: c.refusal, refusals: c.refusals}
				result, err := b.handle(t, c.kind, nil, corsOf("b", true, "a", ""))
				if got := fmt.Sprintf("%s %v %v", b.rules(), result.Notices, err); !strings.Contains(got, c.want) {
					t.Errorf("got %q, want %q", got, c.want)
				}
			})
		})
	}
}
