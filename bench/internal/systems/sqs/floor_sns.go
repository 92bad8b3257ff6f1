package sqs

import (
	"bytes"
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/url"
	"strings"
)

// serveSNS handles the benchmark's SNS requests. It puts a published message into all queues at once, in memory, so a
// subscriber costs the floor no write.
func (f *floor) serveSNS(out *bytes.Buffer, request []byte) error {
	form, err := url.ParseQuery(string(request))
	if err != nil {
		return err
	}
	if form.Get("Action") == "Subscribe" {
		f.subscribed.Add(1)
		f.envelopes.Store(form.Get("Attributes.entry.1.value") == "false")
	}
	out.WriteString("<Response><PublishBatchResult><Successful>")
	for name, values := range form {
		if !strings.HasSuffix(name, "Message") {
			continue
		}
		m, err := f.notification([]byte(values[0]))
		if err != nil {
			return err
		}
		for _, queue := range f.queues[:f.subscribed.Load()] {
			queue <- m
		}
		out.WriteString("<member/>")
	}
	out.WriteString("</Successful></PublishBatchResult></Response>")
	return nil
}

// notification returns the message, or an envelope that has only the message and its signature.
func (f *floor) notification(body []byte) (*floorMessage, error) {
	if !f.envelopes.Load() {
		return &floorMessage{body, body}, nil
	}
	digest := sha256.Sum256(body)
	signature, err := rsa.SignPKCS1v15(nil, f.key, crypto.SHA256, digest[:])
	envelope := fmt.Appendf(nil, `{"Message":"%s","Signature":"%s"}`, body, base64.StdEncoding.EncodeToString(signature))
	return &floorMessage{envelope, bytes.ReplaceAll(envelope, []byte(`"`), []byte(`\"`))}, err
}
