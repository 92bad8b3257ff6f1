//go:build localstack

package localstack

import (
	"net/http"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/cloudwatch"
	cloudwatchtypes "github.com/aws/aws-sdk-go-v2/service/cloudwatch/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	s3types "github.com/aws/aws-sdk-go-v2/service/s3/types"
)

// lean tests a deployment with the lean preset through its function URLs.
func lean(t *testing.T, w *deployer, p *program, d *deployment) {
	if d.FunctionUrl == "" || d.SqsFunctionUrl == "" {
		t.Fatalf("the stack has no function URLs: %+v", d)
	}
	s := newResourceEditor(t, d)
	if alarms, versioned := len(s.listAlarms(t)), s.versioned(t); alarms != 3 || versioned {
		t.Errorf("got %d alarms and versioning %v, want 3 and none", alarms, versioned)
	}
	testAPI(t, w, d)
	t.Run("the program", func(t *testing.T) { commands(t, p) })
	t.Run("the gateway beside the URL", func(t *testing.T) { gatewayBesideURL(t, d) })
	t.Run("the SQS URL serves nothing else", func(t *testing.T) { onlySQS(t, d) })
	t.Run("the poll pause", func(t *testing.T) { announcesPollPause(t, d) })
	t.Run("a stopped worker", func(t *testing.T) { stoppedWorker(t, d) })
	t.Run("the tick", func(t *testing.T) { leanTick(t, s) })
	t.Run("everything fits together", func(t *testing.T) {
		p.run(t, 0, "", "fsck", "--aws", "--table", d.TableName, "--bucket", d.BucketName, "--bodies")
	})
	t.Run("the doctor", func(t *testing.T) {
		// Emulators ignore this part of the template.
		s.lifecycle(t, 0)
		if found := p.diagnose(t, 0, "--stack", d.stack); len(found) != 0 {
			t.Errorf("healthy: %v", found)
		}
		out, _ := p.run(t, 0, "", "doctor", "--stack", d.stack, "--output", "json")
		if !strings.Contains(out, `"url.consume"`) || !strings.Contains(out, `"url.sqs"`) {
			t.Errorf("the doctor did not check both function URLs: %s", out)
		}
	})
}

// gatewayBesideURL checks that clients of API Gateway and of the function URL share their messages and receipts.
func gatewayBesideURL(t *testing.T, d *deployment) {
	gateway := d.throughGateway()
	d.topic(t, "both", object{}, object{})
	gateway.produce(t, "both", object{"body": "a"})
	got := d.claim(t, "both", object{"wait": 5})
	if len(got) != 1 || got[0].Body != "a" {
		t.Fatalf("claimed %+v", got)
	}
	gateway.ack(t, "both", got...)
}

// onlySQS checks that the URL that IAM does not guard gives nothing to a caller without a key.
func onlySQS(t *testing.T, d *deployment) {
	open := *d
	open.api = d.functionURL(t, d.SqsFunctionUrl)
	for path, want := range map[string]int{"/v1/topics": http.StatusNotFound, "/?Action=ListQueues": http.StatusForbidden} {
		if a, err := d.send(t.Context(), "", open.request(t, "GET", path, nil), nil); err != nil || a.status != want {
			t.Errorf("%s: got %v, %v; want status %d", path, a, err, want)
		}
	}
}

// leanTick checks that the leader, which reads little while a deployment is quiet, still promotes a delayed message.
func leanTick(t *testing.T, s *resourceEditor) {
	s.topic(t, "nobody", object{"default_delay": 1}, object{})
	s.produce(t, "nobody", object{"body": "promoted by the tick"})
	eventually(t, "a delayed message is promoted", func() bool {
		s.tick(t)
		var status struct{ Messages struct{ Stored, Delayed int } }
		s.call(t, "GET", "/v1/topics/nobody", nil).into(t, &status)
		return status.Messages.Stored == 1 && status.Messages.Delayed == 0
	})
	s.awaitReportedPromotion(t)
}

func (s *resourceEditor) listAlarms(t *testing.T) []cloudwatchtypes.MetricAlarm {
	t.Helper()
	out, err := s.alarms.DescribeAlarms(t.Context(), &cloudwatch.DescribeAlarmsInput{AlarmNamePrefix: new(s.stack + "-")})
	if err != nil {
		t.Fatal(err)
	}
	return out.MetricAlarms
}

func (s *resourceEditor) versioned(t *testing.T) bool {
	t.Helper()
	out, err := s.s3.GetBucketVersioning(t.Context(), &s3.GetBucketVersioningInput{Bucket: &s.BucketName})
	if err != nil {
		t.Fatal(err)
	}
	return out.Status == s3types.BucketVersioningStatusEnabled
}
