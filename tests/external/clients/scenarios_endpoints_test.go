//go:build clients

package clients

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/proxy"
)

func endpointScenarios() []scenario {
	return []scenario{
		{name: "endpoint away", run: endpointAway},
		{name: "different deployments", run: differentDeployments},
		{name: "failover to other", run: failoverToOtherDeployment},
		{name: "wrong address", run: wrongAddress, cli: true},
		{name: "password in the address", run: passwordInAddress, cli: true},
		{name: "redirects", run: redirects, cli: true},
	}
}

// endpointAway gives the workers three addresses of one deployment. The first is away from the start, and the second fails later.
func endpointAway(t *testing.T, f *fixture) {
	// A claim whose response is lost hides its messages for this long.
	f.create(workerTopic, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(3 * time.Second)})
	failing := proxy.New(t, f.Addr)
	endpoints := fmt.Sprintf("http://%s,http://%s,%s", refusingAddress(t), failing.Addr, f.URL())
	messages := numbered(60, "a", "b", "c")
	producer, consumer := f.worker.start(t, "produce", endpoints), f.worker.start(t, "consume", endpoints, f.handlerURL)
	producer.writeLines(messages[:30])
	handled := f.handle(consumer, 30)

	failing.Cut()
	producer.writeLines(messages[30:])
	producer.expectExit(0)
	expectEqual(t, "stored", byKey(f.stored(workerTopic)), byKey(messages))
	expectEqual(t, "handled", slices.Compact(sorted(append(handled, f.drain(consumer)...))), sorted(messages))
	f.stopConsumer(consumer)
}

// refusingAddress returns a loopback address that accepts no connection. It stays bound, so that no other test's server can take it.
func refusingAddress(t *testing.T) string {
	t.Helper()
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	must(t, err)
	syscall.CloseOnExec(socket)
	t.Cleanup(func() { must(t, syscall.Close(socket)) })
	must(t, syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	bound, err := syscall.Getsockname(socket)
	must(t, err)
	return fmt.Sprint("127.0.0.1:", bound.(*syscall.SockaddrInet4).Port)
}

// differentDeployments gives a producer the addresses of two unrelated servers, each of which has the topic.
func differentDeployments(t *testing.T, f *fixture) {
	other := startDeployment(t, f.Binary())
	f.create(workerTopic, client.SubscriptionConfig{})
	other.create(workerTopic, client.SubscriptionConfig{})
	// On a busy machine a server may respond so late that the SDK considers it away. failoverToOtherDeployment covers that case.
	for accepted := range 10 {
		producer := f.worker.start(t, "produce", f.URL()+","+other.URL())
		producer.writeLines(numbered(1, "a"))
		if producer.wait() == 0 {
			continue
		}
		expectRefusal(t, producer, f.Addr, other.Addr)
		if stored := append(f.stored(workerTopic), other.stored(workerTopic)...); len(stored) != accepted {
			t.Errorf("%d messages are stored, want %d", len(stored), accepted)
		}
		return
	}
	t.Error("the producer accepts the addresses of different deployments")
}

// failoverToOtherDeployment makes the workers fail over to an address that was away at first, and at which an unrelated server has
// started since.
func failoverToOtherDeployment(t *testing.T, f *fixture) {
	other := startDeployment(t, f.Binary())
	f.create(workerTopic, longClaims())
	other.create(workerTopic, longClaims())
	other.Kill()
	// A send on an idle connection that has just broken has an unknown outcome, which is another error. So the producer keeps none.
	front := httptest.NewUnstartedServer(f.startGateway())
	front.Config.SetKeepAlivesEnabled(false)
	front.Start()
	t.Cleanup(front.Close)
	producer := f.worker.start(t, "produce", front.URL+","+other.URL())
	consumer := f.worker.start(t, "consume", f.URL()+","+other.URL(), f.handlerURL)
	messages := numbered(2, "a")
	producer.writeLines(messages[:1])
	expectEqual(t, "handled", append(f.handle(consumer, 1), f.drain(consumer)...), messages[:1])

	front.Close() // waits for the response to the first send, which can follow its delivery
	other.Start()
	f.Kill()
	producer.writeLines(messages[1:])
	expectRefusal(t, producer)
	expectRefusal(t, consumer)
	expectEqual(t, "stored in the other deployment", other.stored(workerTopic), nil)
}

// expectRefusal expects a worker to fail with the code wrong_deployment, and with a message that names the addresses.
func expectRefusal(t *testing.T, worker *program, addresses ...string) {
	t.Helper()
	worker.expectExit(1)
	for _, want := range append(addresses, "error wrong_deployment: ") {
		if !strings.Contains(worker.output(), want) {
			t.Errorf("the error does not contain %q", want)
		}
	}
}

// wrongAddress starts a consumer at a web server that is not Spillway. Only a running consumer retries after such a response.
func wrongAddress(t *testing.T, f *fixture) {
	g := f.startGateway()
	g.intercept(anyRequest, htmlPage(http.StatusNotFound))
	f.worker.start(t, "consume", g.url, f.handlerURL).expectFailure("404")
}

// passwordInAddress makes a producer fail with a password in its endpoint. The SDK may reject or use the password, but not print it.
func passwordInAddress(t *testing.T, f *fixture) {
	const password = "hunter2"
	unreachable, wrong := f.startGateway(), f.startGateway()
	unreachable.intercept(anyRequest, disconnect())
	wrong.intercept(anyRequest, htmlPage(http.StatusNotFound))
	for name, endpoint := range map[string]string{
		"no response":       unreachable.url,
		"error page":        wrong.url,
		"several endpoints": unreachable.url + "," + wrong.url,
		"malformed port":    wrong.url + "x",
	} {
		endpoint = strings.ReplaceAll(endpoint, "://", "://user:"+password+"@")
		producer := f.workerWith(settings{"retry_for": 1}).start(t, "produce", endpoint)
		_, _ = fmt.Fprintln(producer.stdin, "a body") // the producer may have rejected the address and exited
		if producer.wait() == 0 {
			t.Errorf("%s: the producer reported success", name)
		}
		if strings.Contains(producer.output(), password) {
			t.Errorf("%s: the output contains the password", name)
		}
	}
}

// redirects expects an error that names the target. Following a redirect could turn a POST into a GET, or pass credentials on.
func redirects(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
	token := filepath.Join(t.TempDir(), "token")
	write(t, token, strings.Repeat("t", 32))
	g, target := f.startGateway(), f.startGateway()
	for _, status := range []int{http.StatusMovedPermanently, http.StatusTemporaryRedirect} {
		g.setRule(func(r *request) http.Handler {
			if isProduce(r) {
				return http.RedirectHandler(target.url+r.path, status)
			}
			return nil
		})
		producer := f.workerWith(settings{"token_file": token}).start(t, "produce", g.url)
		producer.writeLines(numbered(1, "a"))
		producer.expectFailure(target.url)
		if followed := target.received(anyRequest); len(followed) > 0 {
			t.Fatalf("the producer followed status %d with a %s request", status, followed[0].method)
		}
	}
}
