//go:build clients && postgres

package clients

import (
	"bytes"
	"encoding/json"
	"net/http"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faultylink"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// TestTransfersOnPostgres has each worker send a body of each size and receive it again, with and without a bucket.
func TestTransfersOnPostgres(t *testing.T) {
	t.Parallel()
	binary := buildServer(t)
	workers := allWorkers(t, binary)
	t.Run("without a bucket", func(t *testing.T) {
		t.Parallel()
		d := startBehindLink(t, binary, "--postgres", servers.Postgres(t).URL())
		eachTransfer(t, d, workers, func(t *testing.T, x *transfer) {
			expectValue(t, "uploaded bytes", x.expectSent(x.startUpload(settings{})).Uploaded(), x.size)
			x.expectDownloaded(x.startDownload(settings{}), 0)
		})
	})
	t.Run("with a bucket", func(t *testing.T) {
		t.Parallel()
		d, serverLink := startWithBucket(t, binary)
		eachTransfer(t, d, workers, func(t *testing.T, x *transfer) {
			expectValue(t, "uploaded bytes", x.expectSent(x.startUpload(settings{})).Uploaded(), x.size)
			expectNoReadBack(t, serverLink, x.expectDownloaded(x.startDownload(settings{}), 0))
		})
		t.Run("without a checksum", func(t *testing.T) {
			x := newTransferOn(t, d, workers[0], singleBytes, "url")
			x.uploadWithoutChecksum()
			consumer := x.startDownload(settings{})
			consumer.expectExit(0)
			x.expectCurlGetsBody(consumer)
			expectNoReadBack(t, serverLink, x.link.TakeTraffic())
		})
	})
}

// startWithBucket starts a server with PostgreSQL and MinIO. It also returns the link over which the server reaches the bucket.
func startWithBucket(t *testing.T, binary string) (linkedDeployment, *faultylink.Link) {
	t.Helper()
	bucket := servers.MinIO(t)
	clientLink, serverLink := startLink(t, bucket.Endpoint), startLink(t, bucket.Endpoint)
	bucket.Endpoint = serverLink.URL
	server := process.NewWith(t, process.Options{Binary: binary, Env: bucket.Env(), Args: process.PostgresArgs(servers.Postgres(t).URL(),
		"--bucket", bucket.Name, "--region", bucket.Region, "--bucket-endpoint", serverLink.URL, "--bucket-public-endpoint", clientLink.URL)})
	return linkedDeployment{deployment: deploy(t, server), link: clientLink}, serverLink
}

// expectNoReadBack expects that the server has checked the object in a client's traffic, without reading it.
func expectNoReadBack(t *testing.T, serverLink *faultylink.Link, ofClient faultylink.Traffic) {
	t.Helper()
	traffic := serverLink.TakeTraffic().OfObjectsIn(ofClient)
	if len(traffic) == 0 {
		t.Error("the server made no request for the object")
	}
	expectValue(t, "bytes of the upload that the server read", traffic.Downloaded(), 0)
}

// uploadWithoutChecksum sends the body as a browser does.
func (x *transfer) uploadWithoutChecksum() {
	x.t.Helper()
	var issued wire.UploadsAnswer
	x.post("uploads", wire.UploadsRequest{Objects: []wire.ObjectIn{{Size: &x.size}}}, &issued)
	upload := issued.Uploads[0]
	x.request(upload.Method, upload.URL, upload.Headers, x.body)
	x.post("references", map[string]any{"references": []any{map[string]any{"object": upload.Object, "format": wire.FormatPayload}}}, new(any))
	expectValue(x.t, "unfinished messages", x.unfinished(workerTopic, workerSubscription), 1)
}

// post calls a route of the workers' topic.
func (x *transfer) post(route string, in, out any) {
	x.t.Helper()
	body, err := json.Marshal(in)
	must(x.t, err)
	url := x.URL() + "/v1/topics/" + workerTopic + "/" + route
	must(x.t, json.Unmarshal(x.request(http.MethodPost, url, map[string]string{"Content-Type": "application/json"}, body), out))
}

// request returns the body of the response, which must be a success.
func (x *transfer) request(method, url string, headers map[string]string, body []byte) []byte {
	x.t.Helper()
	req, err := http.NewRequestWithContext(x.t.Context(), method, url, bytes.NewReader(body))
	must(x.t, err)
	for name, value := range headers {
		req.Header.Set(name, value)
	}
	resp, err := x.Pool.RoundTrip(req)
	must(x.t, err)
	defer func() { _ = resp.Body.Close() }()
	var response bytes.Buffer
	_, err = response.ReadFrom(resp.Body)
	must(x.t, err)
	if resp.StatusCode/100 != 2 {
		x.t.Fatalf("%s: status %d: %s", method, resp.StatusCode, &response)
	}
	return response.Bytes()
}
