package snsmsg

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// CertificatePrefix is the start of Signer.CertificatePath.
const CertificatePrefix = "/SimpleNotificationService-"

// Keyring holds a process's copy of the deployment's signing key. The zero value is ready for concurrent use.
type Keyring struct {
	signer atomic.Pointer[Signer]

	mu sync.Mutex // guards candidate
	// candidate is the key that the process stores if there is none. Its callers share it, because generating one is slow.
	candidate *record.SigningKey
}

// LoadOrCreate returns the Signer, and stores a new key if the deployment has none. After a success it makes no further
// store calls.
func (k *Keyring) LoadOrCreate(ctx context.Context, store meta.Store, ids *queue.IDs) (*Signer, error) {
	return k.load(ctx, store, ids, k.generate)
}

// Load is like LoadOrCreate, but returns KindNotFound if there is no key. It is for requests without credentials, which
// must not write a record that older releases cannot read.
func (k *Keyring) Load(ctx context.Context, store meta.Store, ids *queue.IDs) (*Signer, error) {
	return k.load(ctx, store, ids, func() (*record.SigningKey, error) { return nil, meta.NotFound(new(record.SigningKey).Key()) })
}

func (k *Keyring) load(ctx context.Context, store meta.Store, ids *queue.IDs, ifAbsent func() (*record.SigningKey, error)) (*Signer, error) {
	if s := k.signer.Load(); s != nil {
		return s, nil
	}
	// Unlike a plain read, UpdateWith waits until the key that it finds would survive a failover.
	stored, err := meta.UpdateWith(ctx, store, ids, new(record.SigningKey).Key(), func(old *record.SigningKey) (*record.SigningKey, []meta.Op, error) {
		if old != nil {
			return old, nil, nil
		}
		created, err := ifAbsent()
		return created, nil, err
	})
	if err != nil {
		return nil, err
	}
	key, err := x509.ParsePKCS1PrivateKey(stored.PrivateKey)
	if err != nil {
		return nil, fmt.Errorf("parse the SNS signing key: %w", err)
	}
	k.signer.CompareAndSwap(nil, &Signer{
		Certificate:     pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: stored.Certificate}),
		CertificatePath: fmt.Sprintf("%s%.16x.pem", CertificatePrefix, sha256.Sum256(stored.Certificate)),
		key:             key,
		tokenKey:        sha256.Sum256(stored.PrivateKey),
		current:         make(map[digest]signature),
	})
	return k.signer.Load(), nil
}

func (k *Keyring) generate() (*record.SigningKey, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.candidate != nil {
		return k.candidate, nil
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Spillway SNS"}, KeyUsage: x509.KeyUsageDigitalSignature,
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // RFC 5280's date for no expiry
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	k.candidate = &record.SigningKey{PrivateKey: x509.MarshalPKCS1PrivateKey(key), Certificate: certificate}
	return k.candidate, nil
}
