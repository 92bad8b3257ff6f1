package jobfeatures

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// plainHTTP calls the API with net/http and JSON, as a program without an SDK does. It neither retries nor computes checksums.
type plainHTTP struct {
	*request
	client *http.Client
}

type object = map[string]any

// response has the fields that the caller reads from any response.
type response struct {
	State    string
	Result   *wire.Message
	Messages []wire.Message
	Uploads  []wire.Upload
	Upload   *response
	Results  []struct {
		ID    string
		Error *wire.Error
	}
}

func newHTTPOpener() func(context.Context, *request) (jobAPI, error) {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: fewWaits}}
	return func(_ context.Context, r *request) (jobAPI, error) { return plainHTTP{r, client}, nil }
}

func (h plainHTTP) send(ctx context.Context, method, url string, headers map[string]string, body io.Reader, size int64, out io.Writer) error {
	req, err := http.NewRequestWithContext(ctx, method, url, body)
	if err != nil {
		return err
	}
	req.ContentLength = size
	for name, value := range headers {
		req.Header.Set(name, value)
	}
	resp, err := h.client.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode >= http.StatusMultipleChoices {
		text, _ := io.ReadAll(resp.Body)
		return fmt.Errorf("%s %s: %s: %s", method, req.URL.Path, resp.Status, text)
	}
	_, err = io.Copy(out, resp.Body)
	return err
}

// call requests the path that follows the queue's name. Without a body, it is a GET.
func (h plainHTTP) call(ctx context.Context, path string, in object) (out response, err error) {
	method, body := http.MethodGet, []byte(nil)
	if in != nil {
		method = http.MethodPost
		if body, err = json.Marshal(in); err != nil {
			return out, err
		}
	}
	var text bytes.Buffer
	headers := map[string]string{"Content-Type": wire.MediaTypeJSON}
	if err := h.send(ctx, method, h.URL+"/v1/topics/"+h.Queue+path, headers, bytes.NewReader(body), int64(len(body)), &text); err != nil {
		return out, err
	}
	if err := json.Unmarshal(text.Bytes(), &out); err != nil {
		return out, err
	}
	if len(out.Results) > 0 && out.Results[0].Error != nil {
		return out, fmt.Errorf("%s: %s", path, &text)
	}
	return out, nil
}

// upload puts File to the URL that start returns, and returns the name of the object.
func (h plainHTTP) upload(ctx context.Context, start func(object) (response, error)) (string, error) {
	file, err := os.Open(h.File)
	if err != nil {
		return "", err
	}
	defer func() { _ = file.Close() }()
	info, err := file.Stat()
	if err != nil {
		return "", err
	}
	out, err := start(object{"objects": []object{{"size": info.Size()}}})
	if err != nil {
		return "", err
	}
	target := cmp.Or(out.Upload, &out).Uploads[0]
	return target.Object, h.send(ctx, http.MethodPut, target.URL, target.Headers, file, info.Size(), io.Discard)
}

func (h plainHTTP) submit(ctx context.Context, body []byte) (string, error) {
	path, in := "/messages", object{"messages": []object{{"body": string(body)}}}
	if h.Transfer {
		name, err := h.upload(ctx, func(in object) (response, error) { return h.call(ctx, "/uploads", in) })
		if err != nil {
			return "", err
		}
		path, in = "/references", object{"references": []object{{"object": name, "format": "payload"}}}
	}
	out, err := h.call(ctx, path, in)
	if err != nil {
		return "", err
	}
	return out.Results[0].ID, nil
}

func (h plainHTTP) status(ctx context.Context, id string) (string, error) {
	out, err := h.call(ctx, "/jobs/"+id, nil)
	return out.State, err
}

func (h plainHTTP) cancel(ctx context.Context, id string) (string, error) {
	out, err := h.call(ctx, "/jobs/"+id+"/cancel", object{})
	return out.State, err
}

func (h plainHTTP) result(ctx context.Context, id string) (_ string, err error) {
	out := response{State: pending}
	for out.State == pending {
		if out, err = h.call(ctx, ".results/results/"+id+"?wait=20&subscription=workers&topic="+h.Queue, nil); err != nil {
			return "", err
		}
	}
	return h.save(func(w io.Writer) (err error) {
		switch m := out.Result; {
		case m != nil && m.Reference != nil:
			return h.send(ctx, http.MethodGet, m.Reference.URL, m.Reference.Headers, nil, 0, w)
		case m != nil && m.Body != nil:
			_, err = io.WriteString(w, *m.Body)
		}
		return err
	})
}

func (h plainHTTP) work(ctx context.Context, result []byte) error {
	for range h.Count {
		receipts, err := h.claim(ctx, 1)
		if err != nil {
			return err
		}
		progress := object{"receipts": receipts, "progress": []object{{"receipt": receipts[0], "value": h.Progress}}}
		for range h.Reports {
			if _, err := h.call(ctx, workersPath+"/extend", progress); err != nil {
				return err
			}
		}
		if err := h.ack(ctx, receipts[0], result); err != nil {
			return err
		}
	}
	return nil
}

const workersPath = "/subscriptions/workers"

// claim returns the receipts of n jobs, which must be waiting.
func (h plainHTTP) claim(ctx context.Context, n int) (receipts []string, _ error) {
	out, err := h.call(ctx, workersPath+"/claims", object{"max_messages": n, "visibility_timeout": runTimeout.Seconds()})
	for _, m := range out.Messages {
		receipts = append(receipts, m.Receipt)
	}
	if err == nil && len(receipts) != n {
		err = fmt.Errorf("a claim has returned %d jobs, want %d", len(receipts), n)
	}
	return receipts, err
}

func (h plainHTTP) ack(ctx context.Context, receipt string, body []byte) error {
	result := object{"receipt": receipt, "body": string(body)}
	if h.Transfer {
		name, err := h.upload(ctx, func(in object) (response, error) {
			return h.call(ctx, workersPath+"/extend", object{"receipts": []string{receipt}, "upload": in})
		})
		if err != nil {
			return err
		}
		result = object{"receipt": receipt, "object": name}
	}
	_, err := h.call(ctx, workersPath+"/ack", object{"receipts": []string{receipt}, "results": []object{result}})
	return err
}
