//go:build clients

package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const mebibyte = 1 << 20

// upload sends files through one Producer.
func upload(ctx context.Context, c *client.Client, s settings, paths []string) error {
	producer, err := client.NewProducer(c, topic, client.ProducerOptions{DeliveryTimeout: seconds(s.RetryFor)})
	if err != nil {
		return err
	}
	var futures []*client.Future
	for _, path := range paths {
		options := client.UploadOptions{ContentType: s.ContentType, Progress: progressPrinter()}
		future, err := producer.SendFile(ctx, client.Message{Key: []byte(filepath.Base(path))}, path, options)
		if err != nil {
			return err
		}
		futures = append(futures, future)
	}
	for _, future := range futures {
		if _, err := future.Wait(ctx); err != nil {
			return err
		}
		fmt.Fprintln(os.Stderr, "sent")
	}
	return producer.Close(ctx)
}

func progressPrinter() func(done, total int64) {
	var printed int64
	return func(done, total int64) {
		if done-printed >= mebibyte || done == total {
			printed = done
			fmt.Fprintln(os.Stderr, "progress", done, total)
		}
	}
}

// download consumes until one message has been read in the given mode and acknowledged.
func download(ctx context.Context, c *client.Client, s settings, mode string) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	options := s.consumerOptions()
	options.FetchBelow = -1
	options.OnResult = func(_ *client.Received, err error) {
		if err == nil {
			stop()
		}
	}
	consumer, err := client.NewConsumer(c, topic, subscription, options)
	if err != nil {
		return err
	}
	return consumer.Run(ctx, func(ctx context.Context, m *client.Received) error {
		if contentType := m.ContentType(); contentType != "" {
			fmt.Fprintln(os.Stderr, "type", contentType)
		}
		time.Sleep(seconds(s.ReadDelay))
		result, err := readBody(ctx, m, mode, seconds(s.ReadPause))
		if err != nil {
			result = fmt.Sprintf("failed %s: %v", queue.CodeOf(err), err)
		}
		fmt.Fprintln(os.Stderr, result)
		return err
	})
}

// readBody returns the line that the handler prints.
func readBody(ctx context.Context, m *client.Received, mode string, pause time.Duration) (string, error) {
	var body io.ReadCloser
	var err error
	switch mode {
	case "url":
		url, err := m.URL(ctx)
		return "url " + url, err
	case "file":
		body, err = openFile(ctx, m)
	default:
		body, err = m.Open(ctx)
	}
	if err != nil {
		return "", err
	}
	defer func() { _ = body.Close() }()
	return digestLine(body, pause)
}

// digestLine reads a body, with a pause after its first MiB, and returns the line with its digest.
func digestLine(body io.Reader, pause time.Duration) (string, error) {
	digest := sha256.New()
	if _, err := io.CopyN(digest, body, mebibyte); err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	fmt.Fprintln(os.Stderr, "reading")
	time.Sleep(pause)
	if _, err := io.Copy(digest, body); err != nil {
		return "", err
	}
	return fmt.Sprintf("sha256 %x", digest.Sum(nil)), nil
}

func openFile(ctx context.Context, m *client.Received) (io.ReadCloser, error) {
	path, err := m.File(ctx)
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(os.Stderr, "downloaded")
	return os.Open(path) // #nosec G304 -- the SDK's temporary file
}
