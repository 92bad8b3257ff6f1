package local

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A data folder is locked while its server runs, so another process has to read the records through that server. It
// cannot use the configured address and tokens for that, because those may be what a new configuration changes. Instead
// the server leaves its address and a random secret in the folder: whoever can read that file can read the records on
// disk anyway.

const (
	contactName         = "server.json"
	headerRecordsSecret = "Spillway-Records-Secret" // #nosec G101 -- the name of a header
	// maxRecordsRequest limits a request body. It is enough for meta.MaxGetKeys keys of the maximum length.
	maxRecordsRequest = 1 << 20
)

// contact is the content of the file named contactName.
type contact struct {
	URL    string `json:"url"`
	Secret string `json:"secret"`
}

// recordsRequest is a GetAll if it has keys, and otherwise a Query.
type recordsRequest struct {
	Keys  []meta.Key
	Range meta.Range
}

type recordsResponse struct {
	Records []storedRecord
	More    bool
	Error   string
}

// storedRecord is an encoded record. Frame is nil if the record does not exist.
type storedRecord struct {
	Key   meta.Key
	Frame []byte
}

// ReadRecords calls read with the records of a data folder, and changes nothing. If a server is using the folder, the
// records come from that server, which needs Options.ShareRecords.
//
// Errors are NotFound if there is no data; Unavailable if the folder is in use and no server responds; Corrupt if a
// server would reject the folder; and those of read.
func ReadRecords(ctx context.Context, dir string, read func(overlaymeta.Base) error) error {
	opened, err := openExisting(dir, true)
	if err == nil {
		return errors.Join(read(opened.meta), opened.close())
	}
	if !queue.Is(err, queue.KindUnavailable) {
		return err
	}
	var remote remoteRecords
	text, err := os.ReadFile(filepath.Join(dir, contactName))
	if err == nil {
		err = json.Unmarshal(text, &remote.contact)
	}
	if err != nil {
		return &queue.Error{
			Op: "read data folder", Subject: dir, Kind: queue.KindUnavailable, Err: err,
			Message: "another process uses it, such as a server that is still starting or is of an older version",
		}
	}
	// The certificate cannot be verified: the address is local, but the certificate is for the server's public name.
	remote.transport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} // #nosec G402 -- see above
	defer remote.transport.CloseIdleConnections()
	if _, err := remote.Query(ctx, meta.Range{PK: record.NamespacePK, Limit: 1}); err != nil {
		return err
	}
	return read(&remote)
}

// remoteRecords implements overlaymeta.Base with requests to a running server.
type remoteRecords struct {
	contact
	transport *http.Transport
}

// GetAll implements overlaymeta.Base.
func (r *remoteRecords) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if err := driver.ValidateKeys(keys); err != nil {
		return nil, err
	}
	page, err := r.fetch(ctx, recordsRequest{Keys: keys})
	return page.Items, err
}

// Query implements overlaymeta.Base.
func (r *remoteRecords) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if err := driver.ValidateRange(q); err != nil {
		return meta.Page{}, err
	}
	return r.fetch(ctx, recordsRequest{Range: q})
}

func (r *remoteRecords) fetch(ctx context.Context, in recordsRequest) (meta.Page, error) {
	out, err := r.post(ctx, in)
	if err != nil {
		return meta.Page{}, &queue.Error{Op: "read records", Subject: r.URL, Kind: queue.KindUnavailable, Message: err.Error()}
	}
	page := meta.Page{Items: make([]meta.Item, len(out.Records)), More: out.More}
	for i, rec := range out.Records {
		if rec.Frame == nil {
			continue
		}
		page.Items[i], err = record.Decode(rec.Key, rec.Frame)
		if d, damaged := meta.AsDamaged(err); damaged && in.Range.IncludeDamaged {
			page.Items[i].Record = d
		} else if err != nil {
			return meta.Page{}, err
		}
	}
	return page, nil
}

func (r *remoteRecords) post(ctx context.Context, in recordsRequest) (out recordsResponse, _ error) {
	body, _ := json.Marshal(in) // strings and numbers always encode
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, r.URL, bytes.NewReader(body))
	if err != nil {
		return out, err
	}
	req.Header.Set(headerRecordsSecret, r.Secret)
	resp, err := r.transport.RoundTrip(req)
	if err != nil {
		return out, err
	}
	defer resp.Body.Close() //nolint:errcheck // it was only read
	switch err := json.NewDecoder(resp.Body).Decode(&out); {
	case resp.StatusCode != http.StatusOK:
		return out, fmt.Errorf("the server at this address is not the one that uses the folder (status %d)", resp.StatusCode)
	case err != nil:
		return out, err
	case out.Error != "":
		return out, errors.New(out.Error)
	case len(in.Keys) > 0 && len(out.Records) != len(in.Keys):
		return out, errors.New("the response is incomplete")
	}
	return out, nil
}

// recordSharing is the server's side of ReadRecords.
type recordSharing struct {
	file, secret string
	records      meta.Store
}

func newRecordSharing(dir string, records meta.Store) *recordSharing {
	return &recordSharing{file: filepath.Join(dir, contactName), secret: rand.Text(), records: records}
}

// publish writes the contact file for a server at that URL.
func (s *recordSharing) publish(address string) error {
	u, err := url.Parse(address)
	if err != nil {
		return err
	}
	if at, err := netip.ParseAddrPort(u.Host); err == nil && at.Addr().IsUnspecified() {
		u.Host = fmt.Sprintf("127.0.0.1:%d", at.Port())
	}
	text, _ := json.Marshal(contact{URL: u.String(), Secret: s.secret}) // #nosec G117 -- the file exists to hold the secret
	// The file of a server that was killed may have other permissions by now, which WriteFile would keep.
	if err := s.withdraw(); err != nil {
		return err
	}
	return os.WriteFile(s.file, text, 0o600)
}

// withdraw removes the contact file. The caller must still hold the folder's lock, because otherwise it could remove
// the file of a server that has started since.
func (s *recordSharing) withdraw() error {
	if err := os.Remove(s.file); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// intercept serves the requests that have the secret, and leaves all others to the API.
func (s *recordSharing) intercept(api http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		given := r.Header[headerRecordsSecret]
		if len(given) != 1 || subtle.ConstantTimeCompare([]byte(given[0]), []byte(s.secret)) != 1 {
			api.ServeHTTP(w, r)
			return
		}
		out, err := s.read(r.Context(), json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRecordsRequest)))
		if err != nil {
			out = recordsResponse{Error: err.Error()}
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(out) // fails only if the client has disconnected
	})
}

func (s *recordSharing) read(ctx context.Context, body *json.Decoder) (out recordsResponse, err error) {
	var in recordsRequest
	if err := body.Decode(&in); err != nil {
		return out, err
	}
	var page meta.Page
	if len(in.Keys) > 0 {
		page.Items, err = s.records.GetAll(ctx, in.Keys)
	} else {
		page, err = s.records.Query(ctx, in.Range)
	}
	if err != nil {
		return out, err
	}
	out = recordsResponse{Records: make([]storedRecord, len(page.Items)), More: page.More}
	for i, item := range page.Items {
		if item.Record == nil {
			continue
		}
		out.Records[i].Key = item.Record.Key()
		if _, damaged := item.Record.(*meta.Damaged); damaged {
			out.Records[i].Frame = []byte{0} // fails to decode there too
		} else if out.Records[i].Frame, err = record.Encode(nil, &item); err != nil {
			return out, err
		}
	}
	return out, nil
}
