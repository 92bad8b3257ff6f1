//go:build clients && moreclients

package clients

import (
	"strings"
	"testing"
)

// TestMoreGoCloud runs the Go CDK's conformance tests (pubsub/drivertest) and its FIFO tests unchanged, with the harness of
// its driver for SNS and SQS. That harness normally replays recorded responses. With -record it calls the endpoint in the
// environment instead, and writes the recordings to the current directory.
func TestMoreGoCloud(t *testing.T) {
	t.Parallel()
	_, env := sqsServer(t)
	env = append(env, "AWS_CA_BUNDLE=") // the SDK fails if it must add a bundle to the harness's HTTP client
	binary := t.TempDir() + "/awssnssqs.test"
	run(t, "gocloud", []string{"go", "test", "-c", "-o", binary, "gocloud.dev/pubsub/awssnssqs"})
	for _, suite := range []string{"TestConformanceSNSTopic", "TestConformanceSNSTopicRaw", "TestConformanceSQSTopic", "TestFIFO"} {
		t.Run(suite, func(t *testing.T) {
			t.Parallel()
			out := run(t, t.TempDir(), []string{binary, "-record", "-test.v", "-test.timeout=5m", "-test.run=^" + suite + "$"}, env...)
			passed := strings.Count(out, "--- PASS: "+suite+"/")
			if passed == 0 {
				t.Fatalf("no test ran:\n%s", out)
			}
			t.Logf("%d passed, %d skipped", passed, strings.Count(out, "--- SKIP: "))
		})
	}
}
