//go:build unix

package kill

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// The exit codes of a restore.
const exitDamaged, exitForked = 1, 4

// TestKillAndRestoreAfterIncidents is TestKillAndRestoreFromBucket with restarts, second folders and damaged files. It runs one
// round for every three SPILLWAY_KILLS, and by default each incident once. The seed sets their order.
func TestKillAndRestoreAfterIncidents(t *testing.T) {
	targets.ParallelUnlessExact(t)
	binary, rng := process.Build(t), rand.New(rand.NewPCG(seed.Fresh(t), 0))
	const seriesLength = 5
	count := seriesLength * max(1, process.Number(t, "SPILLWAY_KILLS", 3*len(incidents))/3/seriesLength)
	var rounds []backupRound
	for len(rounds) < count {
		for _, i := range rng.Perm(len(incidents)) {
			rounds = append(rounds, incidents[i])
		}
	}
	for series := range slices.Chunk(rounds[:count], seriesLength) {
		t.Run("series", func(t *testing.T) {
			handler, _ := fakes3.New(t)
			runBackupRounds(t, binary, fakes3.Serve(t, handler), rng, series)
		})
	}
}

var incidents = []backupRound{
	{"kill after a graceful restart", (*backupLoop).restartAndKill, maxBackupLoss},
	{"crashes that keep the folder", (*backupLoop).crashAndResume, 0},
	{"a second folder that was restored too early", (*backupLoop).restoreTooEarly, 0},
	{"a second server beside the first", (*backupLoop).fork, 0},
	{"a drill", (*backupLoop).drill, 0},
	{"a damaged pack header", func(l *backupLoop) { l.damagePack(damageHeader) }, 0},
	{"a missing pack", func(l *backupLoop) { l.damagePack(os.Remove) }, 0},
	{"a damaged page of meta.db", (*backupLoop).damageRecords, 0},
	{"a damaged log file in the bucket", func(l *backupLoop) { l.damageBucket("log") }, -1},
	{"a damaged bundle in the bucket", func(l *backupLoop) {
		name := l.damageBucket("objects")
		_, output := l.restoreCopy(0, "--allow-missing")
		l.find(output, "("+name+")")
	}, -1},
}

// briefly is long enough for the load to send messages of every size.
const briefly = 300 * time.Millisecond

func (l *backupLoop) restartAndKill() {
	l.runFor(briefly)
	l.stop()
	before := len(l.bucket.uploads("snapshot"))
	l.resume()
	l.runWithHealthyBucket(maxBackupLoss)
	l.kill()
	if added := l.bucket.uploads("snapshot")[before:]; len(added) > 0 {
		l.t.Errorf("a graceful restart has uploaded %v", added)
	}
}

// crashAndResume kills the server while it cannot know which of its uploads have succeeded.
func (l *backupLoop) crashAndResume() {
	for range 2 {
		l.bucket.setFaultRate(0.3)
		l.runFor(briefly)
		l.kill()
		l.bucket.setFaultRate(0)
		l.resume()
	}
	l.runFor(0)
	l.stop()
}

func (l *backupLoop) restoreTooEarly() {
	l.awaitRestorePoint()
	data, _ := l.restoreCopy(0)
	l.sendProbe(l.server)
	l.stop()
	second := l.newServer(data, l.bucket.Endpoint)
	if second.TryStart() == nil {
		l.t.Fatal("a folder that lacks shipped messages has started")
	}
	log, err := os.ReadFile(second.Log())
	l.must(err)
	l.find(string(log), "(newer changes).*spillway restore")
}

// fork starts a second server while the first cannot ship, so that the start is not refused. The round continues with the first.
func (l *backupLoop) fork() {
	l.awaitRestorePoint()
	l.bucket.unreachable.Store(true)
	l.bucket.awaitIdle(l.t)
	data, _ := l.restoreCopy(0)
	second := l.newServer(data, l.store.Endpoint)
	second.Start()
	l.bucket.unreachable.Store(false)
	sent := l.sendProbe(second)
	l.runFor(briefly)
	// The second server may stop before it has noticed the fork, but the first must report it.
	isFork := func(err error) bool {
		return strings.HasSuffix(fmt.Sprint(err), fmt.Sprint("exit status ", exitForked))
	}
	if err := second.Stop(wait.Limit); !isFork(err) {
		l.must(err)
	}
	l.ledger.expectFailures()
	if err := l.server.Stop(wait.Limit); !isFork(err) {
		l.t.Errorf("the stop of the first server returned %v, want the fork", err)
	}
	l.stopLoad()

	_, output := l.restoreCopy(exitForked)
	l.wantProbe(sent, "--generation", l.find(output, `or --generation ([\w-]+)`))
	l.restoreFlags = []string{"--generation", l.find(output, `use --generation ([\w-]+)`)}
}

// drill runs on the newest state, from which an ordinary restore would continue the backup.
func (l *backupLoop) drill() {
	l.runFor(briefly)
	l.stop()
	data, _ := l.restoreCopy(0, "--drill")
	second, before := l.newServer(data, l.store.Endpoint), l.request(http.MethodGet, "/"+l.store.Name, nil)
	second.Start()
	l.sendProbe(second)
	l.must(second.Stop(wait.Limit))
	if after := l.request(http.MethodGet, "/"+l.store.Name, nil); !bytes.Equal(after, before) {
		l.t.Errorf("the drill has changed the bucket from\n%s\nto\n%s", before, after)
	}
}

// shipAndEnd leaves a folder whose messages are all in the bucket. In half of the cases it ends with a crash, after which the
// next start reads the whole folder.
func (l *backupLoop) shipAndEnd() (crashed bool) {
	l.runFor(briefly)
	l.stop()
	if l.rng.IntN(2) == 0 {
		return false
	}
	l.t.Log("after a crash")
	l.server.Start()
	// Without a commit, the folder would still match the checkpoint of the stop.
	_, err := l.clientOf(l.server).CreateTopic(l.t.Context(), fmt.Sprint("crash-", l.rng.Uint64()), client.TopicConfig{})
	l.must(err)
	l.server.Kill()
	return true
}

// damagePack checks that the backup keeps the bodies that the disk has lost, and still receives new ones.
func (l *backupLoop) damagePack(damage func(path string) error) {
	l.sendProbe(l.server) // so that there is a pack
	l.shipAndEnd()
	packs, err := filepath.Glob(filepath.Join(l.data, "objects", "packs", "*.pack"))
	l.must(err)
	l.must(damage(packs[l.rng.IntN(len(packs))]))
	l.server.Start()
	sent := l.sendProbe(l.server)
	l.must(l.server.Stop(wait.Limit))
	l.wantProbe(sent)
}

func damageHeader(path string) error {
	pack, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	clear(pack[:64])
	return os.WriteFile(path, pack, 0o600)
}

// damageRecords flips a bit in the body of a small message, or zeroes its page, and does the same to any stale copies.
// The server may refuse to start or fail to ship, but the backup must keep the message.
func (l *backupLoop) damageRecords() {
	crashed := l.shipAndEnd()
	name := filepath.Join(l.data, "meta.db")
	file, err := os.ReadFile(name)
	l.must(err)
	const pageSize = 4096 // of a new meta.db, on every machine
	wholePage := l.rng.IntN(2) == 0
	for damaged := false; !damaged; {
		body := backupBody(l.rng.Uint64N(l.ledger.next), 32)
		for page := range slices.Chunk(file, pageSize) {
			at := bytes.Index(page, body)
			if at < 0 {
				continue
			}
			damaged = true
			page[at] ^= 1
			if wholePage {
				clear(page)
			}
		}
	}
	l.must(os.WriteFile(name, file, 0o600))
	if err = l.server.TryStart(); err == nil {
		err = l.server.Stop(wait.Limit)
	}
	l.t.Logf("the run on the damaged folder: %v", err)
	if !crashed {
		return
	}
	// The snapshot after a crash includes damaged records. The restore must then name a time that has them intact.
	if output, exitCode := l.tryCommand("restore", l.url(), "--data", l.t.TempDir(), "--bucket-endpoint", l.store.Endpoint); exitCode != 0 {
		l.t.Log(output)
		l.restoreFlags = []string{"--time", l.find(output, `unreadable in the server's folder.*--time (\S+Z)`)}
	}
}

// damageBucket flips a bit in the file of a kind that a new message needs, and returns its name. The round continues from the time
// that the failed restore suggests.
func (l *backupLoop) damageBucket(kind string) string {
	l.awaitRestorePoint()
	l.runFor(briefly)
	before := len(l.bucket.uploads(kind))
	sent := l.sendProbe(l.server)
	l.stop()
	var target string
	var file []byte
	for _, target = range l.bucket.uploads(kind)[before:] {
		file = l.request(http.MethodGet, target, nil)
		if bytes.Contains(file, sent.body[:32]) || bytes.Contains(file, []byte(sent.topic)) {
			break
		}
	}
	file[l.rng.IntN(len(file))] ^= 1
	l.request(http.MethodPut, target, file)

	data, output := l.restoreCopy(exitDamaged)
	if left, err := os.ReadDir(data); err != nil || len(left) > 0 {
		l.t.Errorf("the failed restore has left %v: %v", left, err)
	}
	l.restoreFlags = []string{"--time", l.find(output, `--time (\S+Z)`)}
	return path.Base(target)
}

// probe is a message outside the ledger, in its own topic. Its body is in a pack.
type probe struct {
	topic string
	id    client.MessageID
	body  []byte
}

func (l *backupLoop) sendProbe(s *process.Server) probe {
	number, c := l.rng.Uint64(), l.clientOf(s)
	p := probe{topic: fmt.Sprint("probe-", number), body: backupBody(number, 100_000)}
	_, err := c.CreateTopic(l.t.Context(), p.topic, client.TopicConfig{})
	l.must(err)
	results, err := c.Produce(l.t.Context(), p.topic, []client.Message{{Body: p.body}}, client.Guard{})
	l.must(err)
	l.must(results[0].Err)
	p.id = results[0].ID
	return p
}

func (l *backupLoop) wantProbe(p probe, restoreFlags ...string) {
	data, _ := l.restoreCopy(0, restoreFlags...)
	l.command(0, "fsck", "--data", data, "--bodies")
	s := process.NewWith(l.t, process.Options{Binary: l.binary, Data: data})
	s.Start()
	defer s.Kill()
	m, err := l.clientOf(s).GetMessage(l.t.Context(), p.topic, p.id)
	l.must(err)
	if body, err := m.Bytes(l.t.Context()); err != nil || !bytes.Equal(body, p.body) {
		l.t.Errorf("the message of %s is restored with another body: %v", p.topic, err)
	}
}

// find returns the first group of a pattern that text must match.
func (l *backupLoop) find(text, pattern string) string {
	l.t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if match == nil {
		l.t.Fatalf("want %s in:\n%s", pattern, text)
	}
	return match[1]
}

// request calls the fake store, which needs no signature.
func (l *backupLoop) request(method, path string, body []byte) []byte {
	request, err := http.NewRequestWithContext(l.t.Context(), method, l.store.Endpoint+path, bytes.NewReader(body))
	l.must(err)
	response, err := http.DefaultClient.Do(request)
	l.must(err)
	defer func() { _ = response.Body.Close() }()
	content, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		l.t.Fatalf("%s %s: %s, %v", method, path, response.Status, err)
	}
	return content
}
