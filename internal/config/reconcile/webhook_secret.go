package reconcile

import (
	"context"
	"log/slog"
	"net/http"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// WebhookSecret is the secret-file of a declared trigger, which can be replaced without reading the configuration again.
type WebhookSecret struct {
	trigger *resource
	flags   *resourceflag.Trigger
	url     string
	// current is atomic, because resets and conflict checks apply the declarations at any time.
	current atomic.Pointer[string]
}

func newWebhookSecret(trigger *resource, flags *resourceflag.Trigger, declared *client.Webhook) *WebhookSecret {
	w := &WebhookSecret{trigger: trigger, flags: flags, url: declared.URL}
	w.current.Store(new(declared.Secret))
	return w
}

// WebhookSecrets returns the secret files of the declared triggers.
func (d Declarations) WebhookSecrets() (all []*WebhookSecret) {
	for _, r := range d {
		if r.webhookSecret != nil {
			all = append(all, r.webhookSecret)
		}
	}
	return all
}

// Path returns the name of the file.
func (w *WebhookSecret) Path() string { return w.flags.SecretFile() }

// Current returns the secret that the declaration has now.
func (w *WebhookSecret) Current() string { return *w.current.Load() }

// Read returns the secret that the file has now.
func (w *WebhookSecret) Read() (string, error) {
	secret, err := w.flags.ReadSecretFile()
	return secret, w.trigger.locate(err)
}

// Replace gives the declaration and the stored trigger a new secret. The trigger keeps its other settings, and one that was
// deleted or given another target by hand is left alone, because only a reload may undo such changes.
func (w *WebhookSecret) Replace(ctx context.Context, api http.Handler, secret string, logger *slog.Logger) error {
	c := newAPIClient(api)
	topic, subscription := w.trigger.topics[0], w.trigger.subscription
	stored, err := c.GetTrigger(ctx, topic, subscription)
	switch {
	case queue.Is(err, queue.KindNotFound), err == nil && (stored.Webhook == nil || stored.Webhook.URL != w.url):
		logger.Warn("a webhook's new secret was not applied, because its trigger was deleted or has another target; a reload restores the trigger",
			"trigger", w.trigger.name)
	case err != nil:
		return w.trigger.locate(err)
	default:
		stored.Webhook.Secret = secret
		updated, err := c.SetTrigger(ctx, topic, subscription, stored.TriggerConfig)
		if err != nil {
			return w.trigger.locate(w.flags.FlagError(err))
		}
		if updated.ModifiedAt != stored.ModifiedAt { // otherwise another server came first
			logger.InfoContext(auditlog.Mark(ctx), "configuration: changed", "trigger", w.trigger.name, "settings", "secret-file")
		}
	}
	w.current.Store(&secret)
	return nil
}

// applyTo returns a trigger's declared config with the current secret. w is nil if the trigger has no secret-file.
func (w *WebhookSecret) applyTo(config client.TriggerConfig) client.TriggerConfig {
	if w != nil {
		config.Webhook = &client.Webhook{URL: w.url, Secret: w.Current()}
	}
	return config
}
