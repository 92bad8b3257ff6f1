package deployed_test

import (
	"bytes"
	"encoding/xml"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// cloud is a fake AWS that selects its response by a word in the request, and records the requests.
type cloud struct {
	responses map[string]string
	requests  []string
}

func (c *cloud) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	request := r.Method + " " + r.URL.String() + " " + r.Header.Get("X-Amz-Target") + " " + string(body)
	c.requests = append(c.requests, request)
	for word, response := range c.responses {
		if strings.Contains(request, word) {
			if status, text, ok := strings.Cut(response, "|"); ok {
				code, _ := strconv.Atoi(status)
				w.WriteHeader(code)
				response = text
			}
			_, _ = io.WriteString(w, response)
			return
		}
	}
	w.WriteHeader(http.StatusInternalServerError)
}

func (c *cloud) account(t *testing.T) *deployed.Account {
	server := httptest.NewServer(c)
	t.Cleanup(server.Close)
	return deployed.In(aws.Config{
		RetryMaxAttempts: 1, Region: "eu-west-1", BaseEndpoint: &server.URL, Credentials: credentials.NewStaticCredentialsProvider("A", "s", ""),
	})
}

// stack returns a DescribeStacks response.
func stack(status string, outputs map[string]string) string {
	var b bytes.Buffer
	b.WriteString(`<DescribeStacksResponse><DescribeStacksResult><Stacks><member><StackName>S</StackName>` +
		`<Description>` + deployed.Description + `</Description>` +
		`<StackId>arn:aws-cn:cloudformation:r:1:stack/S/1</StackId><StackStatus>` + status + `</StackStatus><Outputs>`)
	for key, value := range outputs {
		b.WriteString("<member><OutputKey>" + key + "</OutputKey><OutputValue>")
		_ = xml.EscapeText(&b, []byte(value))
		b.WriteString("</OutputValue></member>")
	}
	b.WriteString(`</Outputs></member></Stacks></DescribeStacksResult></DescribeStacksResponse>`)
	return b.String()
}

func names(more ...string) map[string]string {
	out := map[string]string{"BucketName": "old-bucket", "TableName": "old-table"}
	for i := 0; i < len(more); i += 2 {
		out[more[i]] = more[i+1]
	}
	return out
}

func TestRead(t *testing.T) {
	for name, tc := range map[string]struct {
		response, template string
		want, fails        string
		absent             bool
	}{
		"settings": {
			response: stack("UPDATE_ROLLBACK_COMPLETE", names("Settings", `{"auth":"jwt","jwtIssuer":"https://i","table":""}`)), want: "auth=jwt jwtIssuer=https://i",
		},
		"no restore window": {
			response: stack("UPDATE_COMPLETE", names("Settings", `{"recoveryDays":"0"}`, deployed.RestoreOutput, "off")), want: "recoveryDays=0",
		},
		"a removed setting":        {response: stack("UPDATE_COMPLETE", names("Settings", `{"strictAccount":"true","auth":"jwt"}`)), want: "auth=jwt"},
		"0 meant 35 days":          {response: stack("UPDATE_COMPLETE", names("Settings", `{"recoveryDays":"0"}`))},
		"no stack":                 {response: `400|<ErrorResponse><Error><Code>ValidationError</Code><Message>Stack with id S does not exist</Message></Error></ErrorResponse>`, absent: true},
		"creation failed":          {response: stack("ROLLBACK_COMPLETE", nil), absent: true},
		"not allowed":              {response: `400|<ErrorResponse><Error><Code>AccessDenied</Code><Message>no</Message></Error></ErrorResponse>`, fails: "AccessDenied"},
		"of another program":       {response: stack("CREATE_COMPLETE", map[string]string{"Url": "x"}), fails: "not a Spillway deployment"},
		"an app with such outputs": {response: strings.Replace(stack("CREATE_COMPLETE", names()), deployed.Description, "", 1), fails: "not a Spillway deployment"},
		"broken settings":          {response: stack("CREATE_COMPLETE", names("Settings", "{")), fails: "output Settings"},
		"earlier, defaults":        {response: stack("CREATE_COMPLETE", names()), template: "defaults.json"},
		"earlier, adopted":         {response: stack("CREATE_COMPLETE", names()), template: "adopted.json", want: "bucket=old-bucket table=old-table"},
		"earlier, all changed": {
			response: stack("CREATE_COMPLETE", names()), template: "changed.json",
			want: "alarmTopic=arn:aws:sns:us-east-1:000000000000:ops arch=amd64 auth=jwt burstLimit=6 compact=age=1m compactorConcurrency=2 " +
				"corsOrigins=https://app.example,https://b.example data=destroy jwtAudience=a,b jwtIssuer=https://issuer.example " +
				"jwtScopes=queue leaderConcurrency=1 logLevel=debug logRetentionDays=0 oldestMessageAge=3600s rateLimit=5.5 tracing=true uploadExpiryDays=400",
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := &cloud{responses: map[string]string{"Action=DescribeStacks": tc.response}}
			if tc.template != "" {
				body, err := os.ReadFile("testdata/" + tc.template)
				if err != nil {
					t.Fatal(err)
				}
				var text bytes.Buffer
				_ = xml.EscapeText(&text, body)
				c.responses["Action=GetTemplate"] = "<GetTemplateResponse><GetTemplateResult><TemplateBody>" + text.String() + "</TemplateBody></GetTemplateResult></GetTemplateResponse>"
			}
			s, err := c.account(t).Read(t.Context(), "S")
			if tc.fails != "" {
				if err == nil || !strings.Contains(err.Error(), tc.fails) {
					t.Fatalf("got error %v, want one that contains %q", err, tc.fails)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if got := deployed.Text(s.Settings); got != tc.want || (s.Table == "") != tc.absent {
				t.Errorf("table %q, settings\n%s, want\n%s", s.Table, got, tc.want)
			}
		})
	}
}

func TestNext(t *testing.T) {
	own := map[string]string{"auth": "jwt", "jwtIssuer": "https://i", "jwtAudience": "a", "rateLimit": "5"}
	adopted := map[string]string{"bucket": "b", "table": "t"}
	type given = map[string]string
	for name, tc := range map[string]struct {
		settings, given given
		replace         string
		want, fails     string
	}{
		"nothing given":              {settings: own, want: "auth=jwt jwtAudience=a jwtIssuer=https://i rateLimit=5"},
		"changed, and back":          {settings: own, given: given{"logLevel": "debug", "rateLimit": ""}, want: "auth=jwt jwtAudience=a jwtIssuer=https://i logLevel=debug"},
		"no more tokens":             {settings: own, given: given{"auth": "iam"}, want: "auth=iam rateLimit=5"},
		"its own store by name":      {settings: given{}, given: given{"bucket": "b", "table": "t"}},
		"another table":              {settings: given{}, given: given{"bucket": "b", "table": "u"}, fails: "-replace-store t"},
		"another is given up":        {settings: given{}, given: given{"bucket": "b", "table": "u"}, replace: "u", fails: "-replace-store t"},
		"this one is given up":       {settings: given{}, given: given{"bucket": "b", "table": "u"}, replace: "t", want: "bucket=b table=u"},
		"adopted, nothing given":     {settings: adopted, want: "bucket=b table=t"},
		"adopted, then another":      {settings: adopted, given: given{"table": "u"}, fails: "table=t and bucket=b keep them"},
		"adopted, then an empty one": {settings: adopted, given: given{"bucket": "", "table": ""}, fails: "-replace-store t"},
		"adopted, then given up":     {settings: adopted, given: given{"bucket": "", "table": ""}, replace: "t"},
		"the old one would go":       {settings: given{"data": "destroy"}, given: given{"bucket": "c", "table": "u", "data": "keep"}, replace: "t", fails: "data=keep first"},
	} {
		t.Run(name, func(t *testing.T) {
			before := maps.Clone(tc.settings)
			s := &deployed.Stack{Name: "S", Bucket: "b", Table: "t", Settings: tc.settings}
			next, err := s.Next(tc.given, tc.replace)
			if tc.fails != "" {
				if err == nil || !strings.Contains(err.Error(), tc.fails) {
					t.Errorf("got settings %v and error %v, want an error that contains %q", next, err, tc.fails)
				}
				return
			}
			if got := deployed.Text(next); err != nil || got != tc.want {
				t.Errorf("%s, %v, want %s", got, err, tc.want)
			}
			if !maps.Equal(before, tc.settings) {
				t.Errorf("the stack's settings were changed: %v", tc.settings)
			}
		})
	}
}

func TestStore(t *testing.T) {
	const noPolicy = `404|<Error><Code>NoSuchBucketPolicy</Code><Message>none</Message></Error>`
	c := &cloud{responses: map[string]string{
		"Action=DescribeStacks":  stack("CREATE_COMPLETE", names("Settings", "{}")),
		"GET /old-bucket?policy": noPolicy, "PUT /old-bucket?policy": "", "HEAD /old-bucket": "", "HEAD /gone": "404|",
		`{"TableName":"gone"}`:                        `400|{"__type":"ResourceNotFoundException","message":"no"}`,
		"DescribeTable {\"TableName\":\"old-table\"}": "{}",
	}}
	a := c.account(t)
	s, err := a.Read(t.Context(), "S")
	if err != nil {
		t.Fatal(err)
	}
	if err := a.SecureBucket(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	if put := c.requests[len(c.requests)-1]; !strings.HasPrefix(put, "PUT") || !strings.Contains(put, `"arn:aws-cn:s3:::old-bucket/*"`) || !strings.Contains(put, `"aws:SecureTransport":"false"`) {
		t.Errorf("last request = %s, want a PUT of the TLS-only policy", put)
	}
	c.responses["GET /old-bucket?policy"], c.requests = "{}", nil
	if err := a.SecureBucket(t.Context(), s); err != nil || len(c.requests) != 1 {
		t.Errorf("SecureBucket with an existing policy = %v, calls %v; want one call and no error", err, c.requests)
	}
	if err := a.CheckStore(t.Context(), map[string]string{"bucket": "old-bucket", "table": "old-table"}); err != nil {
		t.Error(err)
	}
	for _, settings := range []map[string]string{{"bucket": "gone", "table": "old-table"}, {"bucket": "old-bucket", "table": "gone"}} {
		if err := a.CheckStore(t.Context(), settings); err == nil || !strings.Contains(err.Error(), `"gone" cannot be used`) {
			t.Errorf("CheckStore(%v) = %v, want an error that names the missing resource", settings, err)
		}
	}
	if err := a.CheckStore(t.Context(), map[string]string{"bucket": "old-bucket"}); err == nil || !strings.Contains(err.Error(), "must be specified together") {
		t.Errorf("CheckStore with only a bucket = %v, want an error that asks for both", err)
	}
}

// Only the table of a stack that was never completed is deleted.
func TestDeleteLeftoverTable(t *testing.T) {
	for status, want := range map[string]string{"ROLLBACK_COMPLETE": "orphan", "UPDATE_ROLLBACK_COMPLETE": "", "CREATE_COMPLETE": ""} {
		c := &cloud{responses: map[string]string{
			"Action=DescribeStacks": stack(status, nil),
			"Action=DescribeStackEvents": `<DescribeStackEventsResponse><DescribeStackEventsResult><StackEvents><member><ResourceType>AWS::S3::Bucket</ResourceType>` +
				`<ResourceStatus>DELETE_COMPLETE</ResourceStatus><PhysicalResourceId>b</PhysicalResourceId></member><member><ResourceType>AWS::DynamoDB::Table</ResourceType><ResourceStatus>DELETE_SKIPPED</ResourceStatus><PhysicalResourceId>orphan</PhysicalResourceId>` +
				`</member></StackEvents></DescribeStackEventsResult></DescribeStackEventsResponse>`,
			`UpdateTable {"DeletionProtectionEnabled":false,"TableName":"orphan"}`: "{}", "DescribeTable": `{"Table":{"TableStatus":"ACTIVE"}}`, `DeleteTable {"TableName":"orphan"}`: "{}",
		}}
		table, err := c.account(t).DeleteLeftoverTable(t.Context(), "S")
		if err != nil || table != want {
			t.Errorf("%s: deleted %q, %v, want %q", status, table, err, want)
		}
		if want != "" {
			c.responses[`UpdateTable {"DeletionProtectionEnabled":false,"TableName":"orphan"}`] = `400|{"__type":"ResourceNotFoundException","message":"no"}`
			if table, err := c.account(t).DeleteLeftoverTable(t.Context(), "S"); err != nil || table != "" {
				t.Errorf("second DeleteLeftoverTable = %q, %v; want nothing deleted and no error", table, err)
			}
			continue
		}
		if last := c.requests[len(c.requests)-1]; strings.Contains(last, "DeleteTable") {
			t.Errorf("%s: last call = %s, want no DeleteTable", status, last)
		}
	}
}
