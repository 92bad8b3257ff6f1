//go:build clients

package main

import (
	"fmt"
	"net/http"
	"os"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// settings is the content of WORKER_SETTINGS. Durations are in seconds, and zero selects the SDK's default.
type settings struct {
	Concurrency   int    `json:"concurrency"`
	MaxMessages   int    `json:"max_messages"`
	Wait          int    `json:"wait"`
	Timeout       int    `json:"timeout"`
	DrainTimeout  int    `json:"drain_timeout"`
	RetryFor      int    `json:"retry_for"`
	TokenFile     string `json:"token_file"`
	ThrowingHooks bool   `json:"throwing_hooks"`
	Health        bool   `json:"health"`

	StallTimeout float64 `json:"stall_timeout"`
	ContentType  string  `json:"content_type"`
	ReadDelay    float64 `json:"read_delay"`
	ReadPause    float64 `json:"read_pause"`
	Pipe         bool    `json:"pipe"`
}

func seconds[T int | float64](n T) time.Duration {
	return time.Duration(float64(n) * float64(time.Second))
}

// HookError is the value with which hooks panic. It has the same name in every worker.
type HookError struct{}

func (s settings) clientOptions() client.Options {
	o := client.Options{Retry: client.RetryPolicy{StallTimeout: seconds(s.StallTimeout)}}
	if s.TokenFile != "" {
		o.Signer = tokenFile(s.TokenFile)
	}
	if s.ThrowingHooks {
		o.OnWarning = func(string) { panic(HookError{}) }
	}
	return o
}

func (s settings) consumerOptions() client.ConsumerOptions {
	o := client.ConsumerOptions{
		Parallelism: s.Concurrency, MaxMessages: s.MaxMessages,
		Wait: seconds(s.Wait), HandlerTimeout: seconds(s.Timeout), DrainTimeout: seconds(s.DrainTimeout),
	}
	if s.ThrowingHooks {
		o.OnError = func(error) { panic(HookError{}) }
		o.OnResult = func(*client.Received, error) { panic(HookError{}) }
	}
	return o
}

// tokenFile is a client.Signer that reads a bearer token from the named file for each request.
type tokenFile string

func (f tokenFile) Sign(req *http.Request, _ []byte) error {
	token, err := os.ReadFile(string(f))
	if err != nil {
		fmt.Fprintln(os.Stderr, "token refresh failed")
		return err
	}
	req.Header.Set("Authorization", "Bearer "+string(token))
	return nil
}

func (tokenFile) Refused(client.Refusal) (again bool, advice string) { return false, "" }
