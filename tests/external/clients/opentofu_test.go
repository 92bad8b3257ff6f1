//go:build clients && moreclients

package clients

import (
	"os"
	"testing"
)

// TestMoreOpenTofu creates, updates and destroys the resources of sns/opentofu. It takes minutes, because the provider
// waits for SQS's eventual consistency.
func TestMoreOpenTofu(t *testing.T) {
	t.Parallel()
	url, env := sqsServer(t)
	dir, installation := t.TempDir(), absolute(t, "../../../.tools/servers/opentofu")
	must(t, os.CopyFS(dir, os.DirFS("sns/opentofu")))
	write(t, dir+"/tofurc", "") // replaces the user's configuration
	env = append(env, "CHECKPOINT_DISABLE=1", "TF_CLI_CONFIG_FILE="+dir+"/tofurc", "TF_INPUT=0", "TF_VAR_endpoint="+url)
	tofu := func(action string, args ...string) {
		t.Helper()
		run(t, dir, append([]string{installation + "/bin/tofu", action, "-no-color"}, args...), env...)
	}
	snsClient, sqsClient := goClients(url)
	expectResources := func(want [3]int) {
		t.Helper()
		topics, err := snsClient.ListTopics(t.Context(), nil)
		must(t, err)
		subscriptions, err := snsClient.ListSubscriptions(t.Context(), nil)
		must(t, err)
		queues, err := sqsClient.ListQueues(t.Context(), nil)
		must(t, err)
		if got := [3]int{len(topics.Topics), len(subscriptions.Subscriptions), len(queues.QueueUrls)}; got != want {
			t.Fatalf("got %d topics, subscriptions and queues, want %d", got, want)
		}
	}

	tofu("fmt", "-check", "-diff")
	tofu("init", "-plugin-dir", installation+"/plugins") // uses no registry
	for _, variable := range []string{"customized=true", "customized=false"} {
		tofu("apply", "-var", variable, "-auto-approve")
		tofu("plan", "-var", variable, "-detailed-exitcode") // fails if there are changes
		expectResources([3]int{2, 2, 3})
	}
	tofu("destroy", "-auto-approve")
	expectResources([3]int{})
}
