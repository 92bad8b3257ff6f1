package snsmsg

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestSignaturesVerifyAndAreShared(t *testing.T) {
	s := teststore.New(t, teststore.Options{})
	signer, err := new(Keyring).LoadOrCreate(t.Context(), s.Meta, s.IDs)
	s.Must(err)
	block, _ := pem.Decode(signer.Certificate)
	certificate, err := x509.ParseCertificate(block.Bytes)
	s.Must(err)
	envelopes := map[string]Envelope{
		"Message\nm\nMessageId\ni\nTimestamp\nt\nTopicArn\na\nType\ny\n":                            {},
		"Message\nm\nMessageId\ni\nSubject\ns\nTimestamp\nt\nTopicArn\na\nType\ny\n":                {Subject: "s"},
		"Message\nm\nMessageId\ni\nSubscribeURL\nu\nTimestamp\nt\nToken\nk\nTopicArn\na\nType\ny\n": {SubscribeURL: "u", Token: "k"},
	}
	for _, subscriber := range []string{"first", "second"} {
		for version, algorithm := range map[string]x509.SignatureAlgorithm{"1": x509.SHA1WithRSA, "2": x509.SHA256WithRSA} {
			for text, e := range envelopes {
				e.Message, e.MessageID, e.Timestamp, e.TopicARN, e.Type = "m", "i", "t", "a", "y"
				e.SignatureVersion, e.UnsubscribeURL = version, subscriber
				s.Must(signer.Sign(&e))
				raw, err := base64.StdEncoding.DecodeString(e.Signature)
				s.Must(err)
				s.Must(certificate.CheckSignature(algorithm, []byte(text), raw))
			}
		}
		signer.key = nil // the second subscriber must not need it
	}
	for i := range 3 * signaturesPerMap {
		signer.lookup(digest{sum: [32]byte{byte(i), byte(i >> 8)}})
	}
	if n := len(signer.current) + len(signer.previous); n > 2*signaturesPerMap {
		t.Errorf("the cache has %d entries", n)
	}
}

func TestProcessesAgreeOnTheKeyWithAFaultAtEachStep(t *testing.T) {
	var first, second Keyring
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		first.signer.Store(nil) // the candidates stay, because generating them is slow
		second.signer.Store(nil)
		s := teststore.New(t, teststore.Options{})
		if _, err := first.Load(t.Context(), s.Meta, s.IDs); !queue.Is(err, queue.KindNotFound) {
			t.Fatalf("Load without a key: %v", err)
		}
		faulty, _ := s.Faulty(plan)
		_, _ = first.LoadOrCreate(t.Context(), faulty, s.IDs)
		s.Must(second.LoadOrCreate(t.Context(), s.Meta, s.IDs))
		s.Must(first.LoadOrCreate(t.Context(), s.Meta, s.IDs))
		if !first.signer.Load().key.Equal(second.signer.Load().key) {
			t.Error("the processes have different keys")
		}
		s.WantOps("a later load", "", func() { s.Must(first.Load(t.Context(), s.Meta, s.IDs)) })
	})
}
