package record

import "github.com/spillway-mq/spillway/internal/store/meta"

const signingKeyPK = "sns"

// SigningKey is the RSA key with which a deployment signs SNS notifications. It never changes.
type SigningKey struct {
	// PrivateKey is in PKCS #1 form, and Certificate is self-signed. Both are DER.
	PrivateKey  []byte `json:"private_key"`
	Certificate []byte `json:"certificate"`
}

// Key implements meta.Record.
func (k *SigningKey) Key() meta.Key { return meta.Key{PK: signingKeyPK, SK: "key"} }

// Kind implements meta.Record.
func (k *SigningKey) Kind() meta.Kind { return meta.KindSigningKey }

// String keeps the key out of formatted messages.
func (k *SigningKey) String() string { return "signing key (redacted)" }
