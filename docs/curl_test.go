package docs_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// TestMain lets the test binary act as curl, which may not be installed.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) != "curl" {
		os.Exit(m.Run())
	}
	if err := curl(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// curl implements the flags that the documentation uses. Unlike the real curl, it fails on an error status or on an
// error in the response body.
func curl(args []string) error {
	var url, method, body string
	var retries int
	header := http.Header{}
	for ; len(args) > 0; args = args[1:] {
		if !strings.HasPrefix(args[0], "-") {
			url = args[0]
			continue
		}
		if args[0] == "-s" || args[0] == "-fs" || args[0] == "-sS" || args[0] == "--retry-connrefused" {
			continue
		}
		flag, value := args[0], args[1]
		args = args[1:]
		switch flag {
		case "-X":
			method = value
		case "-H":
			name, text, _ := strings.Cut(value, ": ")
			header.Set(name, text)
		case "-d":
			method, body = http.MethodPost, value
		case "-T":
			content, err := os.ReadFile(value)
			if err != nil {
				return err
			}
			method, body = http.MethodPut, string(content)
		case "--retry":
			retries, _ = strconv.Atoi(value)
		case "--retry-delay": // always a second
		default:
			return fmt.Errorf("curl: unsupported flag %s", flag)
		}
	}
	err := request(method, url, body, header)
	for ; err != nil && retries > 0; retries-- {
		time.Sleep(time.Second)
		err = request(method, url, body, header)
	}
	return err
}

func request(method, url, body string, header http.Header) error {
	req, err := http.NewRequestWithContext(context.Background(), method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = header
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	response, err := io.ReadAll(resp.Body)
	fmt.Println(string(response))
	if err == nil && (resp.StatusCode >= 400 || strings.Contains(string(response), `"error"`)) {
		err = fmt.Errorf("curl: %s", resp.Status)
	}
	return err
}
