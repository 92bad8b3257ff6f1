package survey_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/survey"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
)

const identity = `<GetCallerIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><GetCallerIdentityResult>` +
	`<Arn>arn:aws:sts::123456789012:assumed-role/ops/me</Arn><UserId>A:me</UserId><Account>123456789012</Account></GetCallerIdentityResult></GetCallerIdentityResponse>`

// rejecting returns a configuration whose endpoint fails every call except GetCallerIdentity, with the given status and
// error code in each protocol's format.
func rejecting(t *testing.T, status int, code string, skew time.Duration) aws.Config {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Header().Set("Date", time.Now().Add(skew).UTC().Format(http.TimeFormat))
		if strings.Contains(string(body), "GetCallerIdentity") {
			w.Header().Set("Content-Type", "text/xml")
			_, _ = io.WriteString(w, identity)
			return
		}
		w.Header().Set("X-Amzn-Errortype", code)
		w.WriteHeader(status)
		switch {
		case r.Method == http.MethodHead:
		case r.Header.Get("X-Amz-Target") != "" || strings.HasPrefix(r.URL.Path, "/schedules") || strings.HasPrefix(r.URL.Path, "/2015-03-31"):
			_, _ = io.WriteString(w, `{"__type":"`+code+`","message":"no"}`)
		case strings.Contains(string(body), "Action="):
			_, _ = io.WriteString(w, `<ErrorResponse><Error><Code>`+code+`</Code><Message>no</Message></Error></ErrorResponse>`)
		default:
			_, _ = io.WriteString(w, `<Error><Code>`+code+`</Code><Message>no</Message></Error>`)
		}
	}))
	t.Cleanup(server.Close)
	return aws.Config{
		Region: "eu-west-1", BaseEndpoint: &server.URL, RetryMaxAttempts: 1,
		Credentials: credentials.NewStaticCredentialsProvider("A", "s", ""),
	}
}

func options() survey.Options {
	return survey.Options{
		Program: "v1", Clock: time.Now, Document: []byte("openapi"),
		Dial: func(context.Context, string) (*client.Client, error) { return nil, errors.New("unplugged") },
	}
}

func statuses(f *doctor.Facts) map[string]doctor.Status {
	out := map[string]doctor.Status{}
	for _, found := range doctor.Examine(f) {
		out[found.Check] = found.Status
	}
	return out
}

var place = survey.Place{Stack: "Spillway", Table: "t", Bucket: "b", URL: "https://api.example", PathStyle: true}

// A denied lookup is reported as unknown, and the finding names the missing permission.
func TestDeniedLookupsAreUnknown(t *testing.T) {
	t.Parallel()
	f := survey.Survey(t.Context(), rejecting(t, http.StatusForbidden, "AccessDeniedException", 0), place, options())
	got := statuses(f)
	for _, check := range []string{"stack", "version", "table", "bucket", "function.leader", "schedule.leader", "alarms", "rights.produce", "rights.caller", "leader.ran", "functions.concurrency"} {
		if got[check] != doctor.Unknown {
			t.Errorf("%s = %q, want unknown", check, got[check])
		}
	}
	if got["caller"] != doctor.OK || got["clock"] != doctor.OK || got["api.leader"] != doctor.Fail {
		t.Errorf("statuses = %v, want caller and clock ok, and api.leader fail", got)
	}
	for _, tr := range []*doctor.LookupError{f.Stack.Failure, f.Table.Failure, f.TTL.Failure, f.Bucket.Failure, f.Blocked.Failure, f.Policy.Failure, f.Kept.Failure, f.Gate.Failure} {
		if tr == nil || tr.Kind != doctor.Denied {
			t.Errorf("trouble = %+v, want Denied", tr)
		}
	}
}

func TestMissingResourcesFail(t *testing.T) {
	t.Parallel()
	for _, code := range []string{"ResourceNotFoundException", "NoSuchBucket", "ValidationError"} {
		got := statuses(survey.Survey(t.Context(), rejecting(t, http.StatusNotFound, code, 0), place, options()))
		for _, check := range []string{"stack", "table", "bucket"} {
			if got[check] != doctor.Fail {
				t.Errorf("%s: %s = %q, want fail", code, check, got[check])
			}
		}
	}
}

func TestFailedLookupsAreUnknown(t *testing.T) {
	t.Parallel()
	got := statuses(survey.Survey(t.Context(), rejecting(t, http.StatusInternalServerError, "InternalError", 0), place, options()))
	for _, check := range []string{"stack", "table", "bucket", "alarms"} {
		if got[check] != doctor.Unknown {
			t.Errorf("%s = %q, want unknown", check, got[check])
		}
	}
}

func TestDocumentComparisonIgnoresTheManualsVersion(t *testing.T) {
	t.Parallel()
	const document = "description: See docs/guides/scaling.md."
	for served, same := range map[string]bool{document: true, document + " Changed.": false} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/v1/openapi.yaml" {
				http.NotFound(w, r)
				return
			}
			_, _ = io.WriteString(w, manual.Resolve(served, "v1.2.3"))
		}))
		t.Cleanup(api.Close)
		o := options()
		o.Document = []byte(document)
		o.Dial = func(context.Context, string) (*client.Client, error) { return client.New(api.URL, client.Options{}) }
		f := survey.Survey(t.Context(), rejecting(t, http.StatusForbidden, "AccessDenied", 0), place, o)
		if got := f.API.Same; got.Failure != nil || got.Value != same {
			t.Errorf("%q: same = %+v, want %t", served, got, same)
		}
	}
}

func TestClockSkewIsMeasured(t *testing.T) {
	t.Parallel()
	f := survey.Survey(t.Context(), rejecting(t, http.StatusForbidden, "AccessDenied", 3*time.Hour), place, options())
	if off := (f.Skew.Value - 3*time.Hour).Abs(); f.Skew.Failure != nil || off > time.Minute {
		t.Errorf("skew = %+v, want about 3h", f.Skew)
	}
}

// Without credentials, no other lookup is made and no finding is OK.
func TestMissingCredentialsSkipLookups(t *testing.T) {
	t.Parallel()
	cfg := rejecting(t, http.StatusForbidden, "AccessDenied", 0)
	cfg.Credentials = aws.NewCredentialsCache(aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
		return aws.Credentials{}, errors.New("no EC2 IMDS role found")
	}))
	list := doctor.Examine(survey.Survey(t.Context(), cfg, place, options()))
	if list[0].Check != "caller" || list[0].Status != doctor.Fail || !strings.Contains(list[0].Fix, "AWS_PROFILE") {
		t.Errorf("first finding = %+v, want a failed caller check that mentions AWS_PROFILE", list[0])
	}
	if slices.ContainsFunc(list, func(f doctor.Finding) bool { return f.Status == doctor.OK }) {
		t.Errorf("findings = %+v, want none that is OK", list)
	}
}

// The stack's URL points to real AWS, so the survey must not call it.
func TestStackURLIsIgnoredWithEmulator(t *testing.T) {
	t.Parallel()
	o := options()
	o.Dial = func(context.Context, string) (*client.Client, error) {
		t.Error("the survey dialed the stack's URL")
		return nil, errors.New("unplugged")
	}
	p := place
	p.URL, p.Emulated = "", true
	f := survey.Survey(t.Context(), rejecting(t, http.StatusForbidden, "AccessDenied", 0), p, o)
	if tr := f.API.Probes[doctor.Leader].Failure; tr == nil || tr.Kind != doctor.NotLookedUp || !strings.Contains(tr.Text, "--endpoint") {
		t.Errorf("failure = %+v, want NotLookedUp with a hint about --endpoint", tr)
	}
}

// Topics without a retention limit are found, even if they are empty.
func TestTopicsWithoutRetention(t *testing.T) {
	t.Parallel()
	server, err := local.Start(t.Context(), local.Options{Dir: t.TempDir(), Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = server.Close(context.Background()) }()
	dial := func(context.Context, string) (*client.Client, error) {
		return client.New(server.URL(), client.Options{})
	}
	c, err := dial(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for name, n := range map[string]int{"a": 10, "b": 20, "empty": 0, "limited": 30} {
		config := client.TopicConfig{}
		if name == "limited" {
			config.Retention = &client.Retention{Age: client.Seconds(time.Hour)}
		}
		if _, err := c.CreateTopic(t.Context(), name, config); err != nil {
			t.Fatal(err)
		}
		if n > 0 {
			if _, err := c.Produce(t.Context(), name, []client.Message{{Body: make([]byte, n)}}, client.Guard{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	if _, err := c.SetLink(t.Context(), "not.counted", "b"); err != nil {
		t.Fatal(err)
	}
	o := options()
	o.Dial = dial
	f := survey.Survey(t.Context(), rejecting(t, http.StatusForbidden, "AccessDenied", 0), place, o)
	if want := []string{"a", "b", "empty"}; !slices.Equal(f.API.Topics.Value.NoRetention.Examples, want) || f.API.Topics.Failure != nil {
		t.Errorf("%+v, want %q without retention", f.API.Topics, want)
	}
}
