package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

const (
	emulatorStartTimeout = 2 * time.Minute
	// idleTimeout is shorter than the emulator's 75 seconds, so that no request is sent on a connection that it is closing.
	idleTimeout = time.Minute
)

// waitForEmulator returns when the emulator responds.
func waitForEmulator(ctx context.Context, endpoint string) error {
	ctx, cancel := context.WithTimeout(ctx, emulatorStartTimeout)
	defer cancel()
	for {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, endpoint+"/_ministack/health", http.NoBody)
		if err != nil {
			return err
		}
		if err = callEmulator(req, &struct{}{}); err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("no response within %v: %w", emulatorStartTimeout, err)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// createKeys stores a key for the SQS and SNS APIs in the emulator's Secrets Manager, and returns the secret's ARN.
func createKeys(ctx context.Context, endpoint string) (string, error) {
	body, _ := json.Marshal(map[string]string{ // strings always encode
		"Name":         "spillway-keys",
		"SecretString": fmt.Sprintf("[local]\naws_access_key_id = %s\naws_secret_access_key = %[1]s\nrights = admin\n", dummyKey),
	})
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, endpoint, bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Header.Set("Content-Type", "application/x-amz-json-1.1")
	req.Header.Set("X-Amz-Target", "secretsmanager.CreateSecret")
	var secret struct{ ARN string }
	if err := callEmulator(req, &secret); err != nil {
		return "", fmt.Errorf("create the key for SQS and SNS: %w", err)
	}
	return secret.ARN, nil
}

// callEmulator sends an unsigned request, which the emulator accepts, and decodes the response into out.
func callEmulator(req *http.Request, out any) error {
	transport := &http.Transport{DisableKeepAlives: true} // it uses no proxy and follows no redirect
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %.500s", resp.Status, body)
	}
	return json.Unmarshal(body, out)
}
