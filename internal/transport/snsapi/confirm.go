package snsapi

import (
	"crypto/subtle"
	"net/http"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the two requests that an HTTP subscriber makes without credentials.

const actionConfirm = "ConfirmSubscription"

// finishSubscribe renders the result of Subscribe. Each call for a pending subscription sends another confirmation, so a
// client's retry also repairs an attempt that stopped before this point.
func (c *request) finishSubscribe(m *catalog.Map, sub *record.Subscription) error {
	if sub.Trigger.PendingConfirmation() {
		if err := snsmsg.RequestConfirmation(c.ctx, c.Produce, m.Name, sub.Name); err != nil {
			return err
		}
	}
	c.renderSubscribed(sub)
	return nil
}

func (c *request) renderSubscribed(sub *record.Subscription) {
	arn := c.at.arn + ":" + sub.Name
	if sub.Trigger.PendingConfirmation() && !strings.EqualFold(c.in.ReturnARN, "true") {
		arn = "pending confirmation"
	}
	c.out.Text("SubscriptionArn", arn)
}

// serveConfirmation serves ConfirmSubscription, for which the token of a pending subscription is the only credential.
func (c *request) serveConfirmation() error {
	if err := c.decode(); err != nil {
		return err
	}
	if c.action.name != actionConfirm { // the request has a second Action parameter
		return invalid("Action")
	}
	if snsmsg.IsRestoreToken(c.in.Token) {
		return c.serveRestore()
	}
	c.beginAudit(c.action.audit)
	return c.execute()
}

func (c *request) confirmSubscription() error {
	if snsmsg.IsRestoreToken(c.in.Token) {
		return c.restoreSubscription()
	}
	sub, err := c.findByToken()
	if err == nil {
		c.x.SetSubject(rest.Subject{Topic: c.at.topic, Subscription: sub.Name})
		err = c.Topics.ConfirmTrigger(c.ctx, c.at.topic, sub.Name, sub.Trigger)
	}
	switch {
	case queue.Is(err, queue.KindNotFound): // the caller must not learn which topics exist
		c.x.NoteRejectedCredentials()
		return invalid("Token")
	case err != nil:
		return err
	}
	c.out.Text("SubscriptionArn", c.at.arn+":"+sub.Name)
	return nil
}

func (c *request) findByToken() (*record.Subscription, error) {
	signer, err := c.keyring.Load(c.ctx, c.Meta, c.IDs)
	if err != nil {
		return nil, err
	}
	m, err := c.Catalog.Reload(c.ctx, c.at.topic)
	if err != nil {
		return nil, err
	}
	for _, sub := range subscribers(m) {
		if subtle.ConstantTimeCompare([]byte(signer.ConfirmationToken(sub.Trigger)), []byte(c.in.Token)) == 1 {
			return sub, nil
		}
	}
	return nil, noSubscription("")
}

// serveCertificate renders the certificate that SigningCertURL names.
func (c *request) serveCertificate() error {
	signer, err := c.keyring.Load(c.ctx, c.Meta, c.IDs)
	switch {
	case err != nil && !queue.Is(err, queue.KindNotFound):
		return err
	case err != nil, c.x.Request.URL.Path != signer.CertificatePath:
		return errNotFound.with("Certificate does not exist")
	}
	c.out.Buf = append(c.out.Buf, signer.Certificate...)
	c.contentType = "text/plain"
	return nil
}

func isForCertificate(r *http.Request) bool {
	return r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, snsmsg.CertificatePrefix) && strings.HasSuffix(r.URL.Path, ".pem")
}
