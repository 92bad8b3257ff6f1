package servercmd

import (
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/accessaudit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
)

const secretsConfig = `
token-file: root
aws-keys: keys
tokens:
  shop: {token-file: shop, rights: [admin]}
  mail: {token-file: mail, rights: [admin]}
`

func keyFile(id string) string {
	return "[app]\naws_access_key_id = " + id + "\naws_secret_access_key = hush\nrights = admin\n"
}

// secretsFixture is a server whose files are polled only when the test says so.
type secretsFixture struct {
	*runningServer
	t   *testing.T
	dir string
	env *app.Env
}

func newSecretsFixture(t *testing.T) *secretsFixture {
	f := &secretsFixture{t: t, dir: t.TempDir()}
	f.write("config", secretsConfig, "root", "root-1", "shop", "shop-1", "mail", "mail-1", "keys", keyFile("FIRST"))
	f.env = &app.Env{
		Args:   []string{"serve", "--test-mode", "--listen=127.0.0.1:0", "--data", f.dir + "/data", "--config", f.dir + "/config"},
		Stdout: io.Discard, Stderr: io.Discard, LookupEnv: func(string) (string, bool) { return "", false },
	}
	cfg, err := reloadServerConfig(t.Context(), f.env)
	f.must(err)
	f.runningServer = newRunningServer(cfg)
	cfg.options.Prepare = func(api http.Handler) error {
		f.api = api
		return nil
	}
	started, err := local.Start(t.Context(), cfg.options.Options)
	f.must(err)
	t.Cleanup(func() { f.must(CloseServer(t.Context(), started.Server, 0)) })
	f.Server = started.Server
	return f
}

func (f *secretsFixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// write takes pairs of names and contents.
func (f *secretsFixture) write(files ...string) {
	for i := 0; i < len(files); i += 2 {
		f.must(os.WriteFile(filepath.Join(f.dir, files[i]), []byte(files[i+1]), 0o600))
	}
}

func (f *secretsFixture) poll(times int) {
	for range times {
		f.pollSecrets(f.t.Context())
	}
}

func (f *secretsFixture) wantTokens(accepted, rejected string) {
	f.t.Helper()
	for want, tokens := range map[int]string{http.StatusOK: accepted, http.StatusUnauthorized: rejected} {
		for token := range strings.FieldsSeq(tokens) {
			req, err := http.NewRequestWithContext(f.t.Context(), http.MethodGet, f.URL()+"/v1/topics", http.NoBody)
			f.must(err)
			req.Header.Set("Authorization", "Bearer "+token)
			resp, err := http.DefaultClient.Do(req)
			f.must(err)
			f.must(resp.Body.Close())
			if resp.StatusCode != want {
				f.t.Errorf("%s: got status %d, want %d", token, resp.StatusCode, want)
			}
		}
	}
}

// wantProblem checks for one problem with this detail, or for none if it is empty.
func (f *secretsFixture) wantProblem(detail string) {
	f.t.Helper()
	got := f.problems(f.t.Context(), "")
	if detail == "" && len(got) == 0 {
		return
	}
	if detail == "" || len(got) != 1 || got[0].Code != wire.ProblemReloadFailed || !strings.Contains(got[0].Detail, detail) {
		f.t.Fatalf("got the problems %+v, want %q", got, detail)
	}
	if limited := f.problems(f.t.Context(), "shop."); len(limited) != 1 || limited[0].Detail != "" {
		f.t.Errorf("a token with prefixes got %+v", limited)
	}
}

func TestSecretFileIsAppliedWhenTwoReadsAgree(t *testing.T) {
	f := newSecretsFixture(t)
	for _, partial := range []string{"", "sho", "shop-2"} {
		f.write("shop", partial)
		f.poll(1)
		f.wantTokens("shop-1", "sho shop-2")
		f.wantProblem("")
	}
	f.poll(1)
	f.wantTokens("root-1 shop-2 mail-1", "shop-1")
}

func TestInvalidSecretFileDoesNotBlockTheOthers(t *testing.T) {
	f := newSecretsFixture(t)
	f.write("shop", "", "keys", "", "root", "root-2")
	f.must(os.Remove(filepath.Join(f.dir, "mail")))
	f.poll(2)
	f.wantTokens("root-2 shop-1 mail-1", "root-1")
	for _, detail := range []string{"contains no token", "has no keys", "mail"} {
		f.wantProblem(detail)
	}
	if f.access.Keys["FIRST"] == nil {
		t.Error("an empty file removed the key")
	}
	f.write("shop", "shop-1", "mail", "mail-2", "keys", keyFile("FIRST"))
	f.poll(2)
	f.wantTokens("shop-1 mail-2", "mail-1")
	f.wantProblem("")
}

func TestReplacedTokensNeverShareASecret(t *testing.T) {
	f := newSecretsFixture(t)
	f.write("shop", "root-1", "mail", "shop-1")
	f.poll(2)
	f.wantTokens("root-1 shop-1 mail-1", "")
	f.wantProblem("the same secret to mail and shop")
	f.write("shop", "mail-1") // a swap is valid
	f.poll(2)
	f.wantProblem("")
}

func TestReplacedTokenLeavesTheConfigurationFileAlone(t *testing.T) {
	f := newSecretsFixture(t)
	f.write("config", secretsConfig+"  new: {token-file: new, rights: [admin]}\n", "new", "new-1", "shop", "shop-2")
	f.poll(2)
	f.wantTokens("shop-2", "shop-1 new-1")

	// A failed reload stays a problem, and the files of the previous configuration are still followed.
	f.write("config", secretsConfig+"typo: 1\n", "shop", "shop-3")
	reload(t.Context(), f.env, f.runningServer)
	f.poll(2)
	f.wantTokens("shop-3", "shop-2")
	f.wantProblem("typo")

	f.write("config", strings.Replace(secretsConfig, "token-file: shop", "token-file: new", 1))
	reload(t.Context(), f.env, f.runningServer)
	f.wantProblem("")
	f.write("new", "new-2")
	f.poll(2)
	f.wantTokens("new-2", "new-1 shop-3")
}

func TestWebhookSecretFollowsItsFile(t *testing.T) {
	const url = "http://127.0.0.1:1/hook"
	ctx, f := t.Context(), newSecretsFixture(t)
	secret := func(n string) string { return "whsec_" + strings.Repeat("hus"+n, 8) }
	f.write("hook", secret("1"), "config", secretsConfig+
		"topics: {orders: {subscriptions: {mail: {trigger: {webhook: '"+url+"', secret-file: hook}}}}}\n")
	reload(ctx, f.env, f.runningServer)
	f.wantProblem("")
	c := reconcile.NewClient(f.api)
	topic, err := c.GetTopic(ctx, "orders")
	f.must(err)
	want := func(n string, batch int) {
		t.Helper()
		sub, _, err := meta.Fetch[*record.Subscription](ctx, f.Records(), record.SubscriptionKey(topic.ID, "mail"))
		f.must(err)
		if got := sub.Trigger; got.Secret != secret(n) || got.BatchSize != batch {
			t.Errorf("got the secret %s and the batch size %d, want %s and %d", got.Secret, got.BatchSize, secret(n), batch)
		}
	}
	setByHand := func(webhook client.Webhook) {
		_, err := c.SetTrigger(ctx, "orders", "mail", client.TriggerConfig{Webhook: &webhook, BatchSize: 7})
		f.must(err)
	}

	setByHand(client.Webhook{URL: url})
	f.write("hook", secret("2"))
	f.poll(1)
	want("1", 7)
	f.poll(1)
	want("2", 7)

	for content, detail := range map[string]string{"": "contains no secret", "short": "secret-file"} {
		f.write("hook", content)
		f.poll(2)
		f.wantProblem(detail)
		want("2", 7)
	}

	// Another target never gets the secret, but the declarations have it, as a reset needs.
	setByHand(client.Webhook{URL: url + "/other", Secret: secret("9")})
	f.write("hook", secret("3"))
	f.poll(2)
	f.wantProblem("")
	want("9", 7)
	f.must(f.declared.Load().Apply(ctx, f.api, slog.New(slog.DiscardHandler)))
	want("3", 1)
}

func TestTokenFromAPipeIsNotReadAgain(t *testing.T) {
	cfg := &serverConfig{flags: new(serveFlags), tokenFiles: map[string]string{accessaudit.UnnamedToken: os.DevNull}}
	if files := secretFilesOf(cfg); len(files) != 0 {
		t.Errorf("%s is polled, although it is not a regular file", files[0].path)
	}
}

func TestTokenFileThatEveryoneCanReadGetsAWarning(t *testing.T) {
	var log strings.Builder
	cfg := &serverConfig{flags: new(serveFlags), tokenFiles: map[string]string{"public": "/bin/sh"}} // only its mode is read
	cfg.options.Logger = slog.New(slog.NewTextHandler(&log, nil))
	newRunningServer(cfg)
	if !strings.Contains(log.String(), "can read a file with secrets") {
		t.Errorf("got the log %q, want a warning", log.String())
	}
}
