//go:build clients && postgres

package clients

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

const (
	longJobs, longJobBytes = 2, 30_000_000
	// deployments exceeds each max_deliveries of the test.
	deployments = 4
)

// TestLongJobs checks invariants 23 and 24: jobs with large bodies and results outlast deployments that kill their worker, restarts
// of the server and a rename. None becomes a dead letter, and each has exactly one result.
func TestLongJobs(t *testing.T) {
	t.Parallel()
	binary := buildServer(t)
	workers := allWorkers(t, binary)
	storages := map[string]func(*testing.T) *deployment{
		"folder": func(t *testing.T) *deployment { return startDeployment(t, binary) },
		"postgresql": func(t *testing.T) *deployment {
			return deploy(t, process.NewWith(t, process.Options{Binary: binary, Args: process.PostgresArgs(servers.Postgres(t).URL())}))
		},
	}
	for _, s := range workers {
		for storage, start := range storages {
			for _, maxDeliveries := range []int{1, 3} {
				t.Run(fmt.Sprintf("%s/%s/%d deliveries", s.name, storage, maxDeliveries), func(t *testing.T) {
					t.Parallel()
					surviveDeployments(t, newFixtureOn(t, start(t), s), maxDeliveries)
				})
			}
		}
	}
}

func surviveDeployments(t *testing.T, f *fixture, maxDeliveries int) {
	ctx := t.Context()
	for _, topic := range []string{"results", "dead"} {
		_, err := f.client.CreateTopic(ctx, topic, client.TopicConfig{})
		must(t, err)
	}
	f.create(workerTopic, client.SubscriptionConfig{
		VisibilityTimeout: client.Seconds(10 * time.Second), MaxDeliveries: &maxDeliveries,
		DeadLetterTopic: new("dead"), ResultTopic: new("results"),
	})
	jobs := f.sendLongJobs()
	for round := range deployments {
		f.interruptLongJobs(jobs)
		if round == 1 {
			f.Kill()
			f.Start()
		}
	}

	// The last claims outlast the outage below, however busy the machine is.
	_, err := f.client.UpdateSubscription(ctx, workerTopic, workerSubscription, longClaims())
	must(t, err)
	worker, running := f.startLongJobs(f.URL(), jobs)
	_, err = f.client.RenameTopic(ctx, workerTopic, "renamed", client.RenameOptions{LeaveLink: maxDeliveries > 1})
	must(t, err)
	f.Kill()
	for _, d := range running {
		d.succeed()
	}
	time.Sleep(3 * time.Second) // the outage, during which the worker starts to upload the results
	f.Start()
	worker.await("the jobs to be acknowledged", func() bool { return f.unfinished("renamed", workerSubscription) == 0 })

	var results []string
	for m, err := range f.client.PeekAll(ctx, "results", client.PeekOptions{}) {
		must(t, err)
		body, err := m.Bytes(ctx)
		must(t, err)
		results = append(results, fmt.Sprintf("%s %x", m.Key, sha256.Sum256(body)))
	}
	expectEqual(t, "results", sorted(results), jobs)
	expectEqual(t, "dead letters", f.stored("dead"), nil)
	expectValue(t, "deliveries after the last claims", len(f.deliveries), 0)
}

// sendLongJobs returns the jobs as "KEY SHA-256".
func (f *fixture) sendLongJobs() (jobs []string) {
	f.t.Helper()
	body, random := make([]byte, longJobBytes), rand.NewChaCha8([32]byte{})
	for i := range longJobs {
		_, _ = random.Read(body) // never fails
		object, err := f.client.UploadBytes(f.t.Context(), workerTopic, body)
		must(f.t, err)
		message := client.Message{Key: fmt.Appendf(nil, "video-%d", i)}
		results, err := f.client.Reference(f.t.Context(), workerTopic, []client.Reference{{Object: object, Message: message}}, client.Guard{})
		must(f.t, err)
		must(f.t, results[0].Results[0].Err)
		jobs = append(jobs, fmt.Sprintf("%s %x", message.Key, sha256.Sum256(body)))
	}
	return jobs
}

// startLongJobs starts a worker, and expects it to run all jobs side by side, each as its first attempt.
func (f *fixture) startLongJobs(endpoint string, jobs []string) (*program, []delivery) {
	f.t.Helper()
	command := f.worker
	command.env = append([]string{"TMPDIR=" + f.t.TempDir()}, command.env...) // a killed worker leaves its files
	worker := command.start(f.t, "echo", endpoint, f.handlerURL)
	running, messages := make([]delivery, len(jobs)), make([]string, len(jobs))
	for i := range jobs {
		running[i] = f.next(worker)
		messages[i] = running[i].message
		expectValue(f.t, "attempt", running[i].attempt, 1)
	}
	expectEqual(f.t, "running jobs", sorted(messages), jobs)
	return worker, running
}

// interruptLongJobs acts as a supervisor during a deployment: it sends SIGTERM to a busy worker, and SIGKILL after a grace period.
func (f *fixture) interruptLongJobs(jobs []string) {
	f.t.Helper()
	g := f.startGateway()
	worker, _ := f.startLongJobs(g.url, jobs)
	// Otherwise a slow link would use up the claim while its response is under way.
	expectValue(f.t, "delivery that the worker asks for", g.received(isClaim)[0].claim.Deliver, "auto")
	worker.terminate()
	worker.await("the stop to be announced", func() bool {
		return len(g.received(func(r *request) bool { return r.isExcuse && r.finished.Load() })) > 0
	})
	time.Sleep(time.Second) // the grace period
	must(f.t, worker.cmd.Process.Kill())
	expectValue(f.t, "exit code of the killed worker", worker.wait(), -1)
}
