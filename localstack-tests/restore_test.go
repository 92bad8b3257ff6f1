//go:build localstack

package localstack

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamotypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// restoreResult is the JSON output of `spillway restore --stack`.
type restoreResult struct {
	State     string
	NewTable  string `json:"new_table"`
	Undeleted int
	Topics    []struct {
		Topic, Change string
		Lost          int
	}
	Commands struct{ Switch string }
}

// TestRestoredStack follows docs/guides/aws-recovery.md: it restores a stack from a release, and then goes back to the old table
// after `make deploy` has updated the stack.
func TestRestoredStack(t *testing.T) {
	const stack = "Restored"
	w := newDeployer(t)
	out := filepath.Join(w.dir, "release")
	w.command(t, 15*time.Minute, "go", "run", "./tools/release", "-version", "v1.2.3", "-artifacts", "program,aws",
		"-systems", runtime.GOOS+"/"+runtime.GOARCH, "-arch", runtime.GOARCH, "-out", out)
	p := w.releasedProgram(t, out)
	d := w.deployRelease(t, p, stack, "rateLimit=500")
	s := newResourceEditor(t, d)
	s.runScheduled(t, "Compactor") // which claims the bucket, as it has on any stack that is five minutes old
	d.topic(t, "orders", object{}, object{})
	body := noise(50_000)
	d.produce(t, "orders", object{"body": body})

	at := time.Now().UTC().Format(time.RFC3339)
	p = p.with("AWS_ENDPOINT_URL_DYNAMODB=" + s.backUpTable(t))
	restore := func(code int, flags ...string) (result restoreResult) {
		t.Helper()
		stdout, stderr := p.run(t, code, "", append([]string{"restore", "--stack", stack, "--yes", "-o", "json"}, flags...)...)
		if err := json.Unmarshal([]byte(stdout), &result); err != nil {
			t.Fatalf("%v: %s%s", err, stdout, stderr)
		}
		return result
	}
	if a := d.call(t, "DELETE", "/v1/topics/orders", nil); a.status/100 != 2 {
		t.Fatalf("delete: %v", a)
	}
	batches, err := s.s3.ListObjectsV2(t.Context(), &s3.ListObjectsV2Input{Bucket: &d.BucketName, Prefix: aws.String("batches/")})
	if err != nil {
		t.Fatal(err)
	}
	for i := range batches.Contents { // as the compactor does
		done[*s3.DeleteObjectOutput](t)(s.s3.DeleteObject(t.Context(), &s3.DeleteObjectInput{Bucket: &d.BucketName, Key: batches.Contents[i].Key}))
	}
	d.topic(t, "later", object{}, object{})
	d.produce(t, "later", object{"body": "only in the old table"})

	result := restore(0, "--time", at)
	if got := result.Topics; result.State != "finished" || result.Undeleted != 1 || len(got) != 2 || got[0].Lost != 1 || got[1].Change != "back" {
		t.Errorf("got %+v, want 1 object undeleted, 1 message of topic later lost, and topic orders back", result)
	}
	if got := d.claim(t, "orders", object{"max_messages": 10, "wait": 5}); len(got) != 1 || got[0].Body != body {
		t.Errorf("claimed %.300v from the restored topic", got)
	}
	table, err := s.dynamodb.DescribeTable(t.Context(), &dynamodb.DescribeTableInput{TableName: &result.NewTable})
	if err != nil {
		t.Fatal(err)
	}
	ttl, err := s.dynamodb.DescribeTimeToLive(t.Context(), &dynamodb.DescribeTimeToLiveInput{TableName: &result.NewTable})
	if err != nil {
		t.Fatal(err)
	}
	if !aws.ToBool(table.Table.DeletionProtectionEnabled) || aws.ToString(ttl.TimeToLiveDescription.AttributeName) != "ttl" {
		t.Errorf("the restored table lacks deletion protection or a time to live: %+v, %+v", table.Table, ttl.TimeToLiveDescription)
	}
	updated := w.deploy(t, stack)
	if updated.TableName != result.NewTable || !strings.Contains(updated.Settings, `"rateLimit":"500"`) {
		t.Fatalf("make deploy after the restore: %+v", updated)
	}

	stopped := restore(4, "--table", d.TableName)
	if want := "-c bucket=" + d.BucketName + " -c table=" + d.TableName + " -replace-store " + result.NewTable; !strings.Contains(stopped.Commands.Switch, want) {
		t.Fatalf("got %+v, want a command with %q", stopped, want)
	}
	back := w.deploy(t, stack, "bucket="+d.BucketName, "table="+d.TableName, "-replace-store="+result.NewTable)
	if result := restore(0, "--table", d.TableName); result.State != "finished" {
		t.Errorf("resumed: %+v", result)
	}
	if got := back.claim(t, "later", object{"max_messages": 10, "wait": 5}); len(got) != 1 {
		t.Errorf("claimed %.300v after going back", got)
	}
}

// backUpTable copies the table, and returns an endpoint of DynamoDB that restores this state, with a restore window of an hour.
// The emulator's own window begins only with the table.
func (s *resourceEditor) backUpTable(t *testing.T) string {
	t.Helper()
	backup := s.TableName + "-backup"
	done[*dynamodb.RestoreTableToPointInTimeOutput](t)(s.dynamodb.RestoreTableToPointInTime(t.Context(), &dynamodb.RestoreTableToPointInTimeInput{
		SourceTableName: &s.TableName, TargetTableName: &backup, UseLatestRestorableTime: aws.Bool(true),
	}))
	done[*dynamodb.UpdateContinuousBackupsOutput](t)(s.dynamodb.UpdateContinuousBackups(t.Context(), &dynamodb.UpdateContinuousBackupsInput{
		TableName: &backup, PointInTimeRecoverySpecification: &dynamotypes.PointInTimeRecoverySpecification{PointInTimeRecoveryEnabled: aws.Bool(true)},
	}))
	target, err := url.Parse(s.url)
	if err != nil {
		t.Fatal(err)
	}
	forward := &httputil.ReverseProxy{Transport: s.client.Transport, Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(target)
		r.Out.Host = r.In.Host // the signature covers the host
	}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var in struct{ TableName, TargetTableName string }
		body, _ := io.ReadAll(r.Body)
		_ = json.Unmarshal(body, &in)
		switch _, call, _ := strings.Cut(r.Header.Get("X-Amz-Target"), "."); {
		case call == "DescribeContinuousBackups" && in.TableName == s.TableName:
			_ = json.NewEncoder(w).Encode(object{"ContinuousBackupsDescription": object{"PointInTimeRecoveryDescription": object{
				"PointInTimeRecoveryStatus": "ENABLED", "RecoveryPeriodInDays": 3,
				"EarliestRestorableDateTime": time.Now().Add(-time.Hour).Unix(), "LatestRestorableDateTime": time.Now().Unix(),
			}}})
		case call == "RestoreTableToPointInTime":
			_, err := s.dynamodb.RestoreTableToPointInTime(r.Context(), &dynamodb.RestoreTableToPointInTimeInput{
				SourceTableName: &backup, TargetTableName: &in.TargetTableName, UseLatestRestorableTime: aws.Bool(true),
			})
			if err != nil {
				t.Error(err)
			}
			_, _ = io.WriteString(w, "{}")
		default:
			r.Body = io.NopCloser(bytes.NewReader(body))
			forward.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}
