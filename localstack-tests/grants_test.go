//go:build localstack

package localstack

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// TestGrants deploys infra/testdata/grants, whose roles each hold one grant for the topic "orders" or the link "current".
// Each role calls every route of the native API through the gateway, and only the operations listed here may succeed.
func TestGrants(t *testing.T) {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true") // for all child processes
	f := newGrantFixture(t, deployGrants(t))
	const monitor = "getIdentity getTopic listSegments listReaderGroups getReaderGroup dryRunTopic"
	const readOnly = monitor + ` listSubscriptions getSubscription listPending getMessageStatus listSchedules getSchedule listRedrives
		getRedrive peek getMessage getResult waitForResults readRecords follow pollSegments listDelayed getDelayed getNamed listDeadLetters listDeadLetterReasons
		dryRunSubscription dryRunRedrive getJobQueue getJob waitForJobs`
	// The roles share the topic, so those that purge or fence it come last.
	for _, c := range []struct{ role, operations string }{
		{"none", ""},
		{"read", "getTopic readRecords follow pollSegments getReaderGroup joinReaderGroup heartbeat checkpoint leaveReaderGroup"},
		{"produce", "getTopic produce produceRaw createUploads submitReferences"},
		{"consume", "getTopic getSubscription claim ack release extend"},
		{"monitor", monitor},
		{"readonly", readOnly},
		{"right-read", readOnly + " openapi openJobQueue"},
		{"right-produce", `getIdentity openapi getTopic listSegments produce produceRaw createUploads submitReferences editDelayed
			cancelDelayed replaceNamed cancelNamed openJobQueue getJob waitForJobs cancelJob retryJob`},
		{"routes", "listTriggers"},
		{"link", "setLink getLink deleteLink"},
		{"pause", "pauseTopic resumeTopic pauseSubscription resumeSubscription"},
		{"purge", "purgeTopic purgeSubscription dryRunTopic dryRunSubscription"},
		{"fence", "fenceTopic"},
	} {
		t.Run(c.role, func(t *testing.T) { f.checkRole(t, c.role, strings.Fields(c.operations)) })
	}
}

// deployGrants runs the app as a separate program, which keeps the CDK out of the test binary.
func deployGrants(t *testing.T) *deployment {
	t.Helper()
	const stack = "SpillwayGrants"
	w := newDeployer(t)
	w.command(t, deployTimeout, filepath.Join(w.root, "tools", "cdk"), "deploy", "--app", "go run ./testdata/grants '"+w.code()+"'",
		"--outputs-file", w.outputsFile(stack), "--output", filepath.Join(w.dir, "cdk"), "--require-approval", "never", "--progress", "events")
	data, err := os.ReadFile(w.outputsFile(stack))
	if err != nil {
		t.Fatal(err)
	}
	var outputs map[string]*deployment
	if err := json.Unmarshal(data, &outputs); err != nil {
		t.Fatal(err)
	}
	return w.locate(t, stack, outputs[stack])
}

// grantFixture holds what a valid request for each granted operation needs.
type grantFixture struct {
	*deployment
	// parameters fills in the parameters of a route, except for the topic and the link.
	parameters *strings.Replacer
	// bodies is keyed by operation.
	bodies map[string]object
}

func newGrantFixture(t *testing.T, d *deployment) *grantFixture {
	t.Helper()
	const topic = "/v1/topics/orders"
	d.call(t, "PUT", topic+"/job-queue", object{"topic": object{"default_delay": 900}}).into(t, new(object))
	d.call(t, "PUT", topic+"/subscriptions/s", object{"visibility_timeout": 900}).into(t, new(object))
	for _, name := range []string{"orders2", "other"} {
		d.topic(t, name, object{"default_delay": 900}, object{"visibility_timeout": 900})
	}
	var redrive struct{ ID string }
	d.call(t, "POST", topic+"/redrive", object{"subscription": "s", "to": "other", "filter": object{"key": "matches nothing"}}).into(t, &redrive)
	d.call(t, "PUT", topic+"/schedules/daily", object{"interval": 86400, "message": object{"body": "tick"}}).into(t, &object{})

	ready := object{"body": "now", "delay": 0}
	sent := d.produce(t, "orders", ready, ready, ready, object{"body": "later"})
	claimed := d.claim(t, "orders", object{"max_messages": 3, "wait": 5})
	if len(claimed) != 3 {
		t.Fatalf("claimed %+v, want 3 messages", claimed)
	}
	segment := sent[0].ID[:strings.LastIndex(sent[0].ID, "-")]

	payload := []byte("uploaded")
	uploads := object{"objects": []object{{"size": len(payload), "checksum": checksum(payload)}}}
	var created struct {
		Uploads [1]struct {
			Object, URL, Method string
			Headers             map[string]string
		}
	}
	d.call(t, "POST", topic+"/uploads", uploads).into(t, &created)
	u := created.Uploads[0]
	if a := d.fetch(t, u.Method, u.URL, u.Headers, payload); a.status != http.StatusOK {
		t.Fatalf("upload: %v", a)
	}

	d.call(t, "PUT", topic+"/named?name=reminder", object{"delay": 900}).into(t, new(object))

	d.call(t, "PUT", "/v1/topics/other/subscriptions/lookup", object{"result_topic": "orders", "result_lookup": 3600}).into(t, new(object))
	job := d.produce(t, "other", ready)[0]

	var joined object
	d.call(t, "POST", topic+"/readers/g/join", object{"member": "a"}).into(t, &joined)
	member := object{"topic_id": joined["topic_id"], "member": "a", "epoch": joined["epoch"]}

	return &grantFixture{
		deployment: d,
		parameters: strings.NewReplacer("{subscription}", "s", "{group}", "g", "{schedule}", "daily", "{segment}", segment, "/named", "/named?name=reminder",
			"messages/{id}", "messages/"+sent[0].ID, "delayed/{id}", "delayed/"+sent[3].DelayedID, "redrive/{id}", "redrive/"+redrive.ID,
			"/dead-letters/dry-run", "/dead-letters/dry-run", "/dead-letters/reasons", "/dead-letters/reasons?subscription=s",
			"/dead-letters", "/dead-letters?subscription=s",
			"jobs/{id}", "jobs/"+sent[0].ID, "results/{id}", "results/"+job.ID+"?topic=other&subscription=lookup",
			"jobs/wait", "jobs/wait?ids="+sent[0].ID, "results/wait", "results/wait?topic=other&subscription=lookup&ids="+job.ID),
		bodies: map[string]object{
			"produce":            {"messages": []object{ready}},
			"createUploads":      uploads,
			"submitReferences":   {"references": []object{{"object": u.Object, "format": "payload"}}},
			"editDelayed":        {"delay": 800},
			"replaceNamed":       {"delay": 900},
			"claim":              {},
			"openJobQueue":       {},
			"dryRunRedrive":      {"subscription": "s"},
			"dryRunTopic":        {"purge": true},
			"dryRunSubscription": {"purge": true},
			"ack":                {"receipts": []string{claimed[0].Receipt}},
			"release":            {"receipts": []string{claimed[1].Receipt}},
			"extend":             {"receipts": []string{claimed[2].Receipt}, "visibility_timeout": 900},
			"follow":             {},
			"pollSegments":       {"topic_id": joined["topic_id"], "segments": []object{{"segment": segment, "offset": 0}}},
			"joinReaderGroup":    {"member": "b"},
			"heartbeat":          member,
			"checkpoint":         member,
			"leaveReaderGroup":   member,
			"setLink":            {"target": "orders"},
			"fenceTopic":         {"token": "writer"},
		},
	}
}

// checkRole calls every route as a role, for the granted name, a name that extends it, and an unrelated name.
func (f *grantFixture) checkRole(t *testing.T, role string, allowed []string) {
	session := f.assumeRole(t, "arn:aws:iam::"+account+":role/grants-"+role)
	var succeeded []string
	for _, r := range httpapi.Routes() {
		if r.Function == "" { // only servers have this route
			continue
		}
		pathFor := func(topic, link string) string {
			return strings.NewReplacer("{topic}", topic, "{link}", link).Replace(f.parameters.Replace(r.Pattern))
		}
		granted := pathFor("orders", "current")
		for _, path := range slices.Compact([]string{granted, pathFor("orders2", "current2"), pathFor("other", "previous")}) {
			a := f.callAs(t, session, r.Method, path, f.bodies[r.Operation])
			switch {
			case path != granted || !slices.Contains(allowed, r.Operation):
				if a.status != http.StatusForbidden {
					t.Errorf("%s %s: got %v, want status 403", r.Method, path, a)
				}
			case a.status/100 != 2 || strings.Contains(string(a.body), `"error":`): // a batch reports errors with status 200
				t.Errorf("%s %s: got %v, want success", r.Method, path, a)
			default:
				succeeded = append(succeeded, r.Operation)
			}
		}
	}
	if len(succeeded) != len(allowed) {
		t.Errorf("%v succeeded, want %v", succeeded, allowed)
	}
}

func (e *endpoint) assumeRole(t *testing.T, arn string) aws.Credentials {
	t.Helper()
	client := sts.New(sts.Options{
		Region: region, BaseEndpoint: &e.url, HTTPClient: e.client, Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""),
	})
	session, err := stscreds.NewAssumeRoleProvider(client, arn).Retrieve(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return session
}

// callAs sends an API request that is signed with the given credentials.
func (d *deployment) callAs(t *testing.T, caller aws.Credentials, method, path string, in object) response {
	t.Helper()
	var body []byte
	if in != nil {
		var err error
		if body, err = json.Marshal(in); err != nil {
			t.Fatal(err)
		}
	}
	req, sum := d.request(t, method, path, body), sha256.Sum256(body)
	if err := v4.NewSigner().SignHTTP(t.Context(), caller, req, hex.EncodeToString(sum[:]), d.signingName, region, time.Now()); err != nil {
		t.Fatal(err)
	}
	a, err := d.send(t.Context(), "", req, body)
	if err != nil {
		t.Fatalf("%s %s: %v", method, path, err)
	}
	return a
}
