package fakes3

import (
	"cmp"
	"encoding/xml"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// objectVersion is the version ID of every object. Spillway writes a key once, so the fake keeps one version of each.
const objectVersion = "object"

// Versioned adds versioning to the buckets of an S3 handler that is addressed in path style: a deleted object stays behind
// a delete marker. The versioning of gofakes3 is of no use, because it ignores the version of a HEAD request, and loses an
// object whose delete marker is removed.
type Versioned struct {
	inner http.Handler
	now   func() time.Time

	mu sync.Mutex // guards all below
	// markers holds the delete markers of each path "/BUCKET/KEY", the newest first.
	markers map[string][]listedVersion
	lastID  int
}

// listedVersion is a version or a delete marker in a listing.
type listedVersion struct {
	XMLName      xml.Name
	Key          string
	VersionID    string `xml:"VersionId"`
	IsLatest     bool
	LastModified time.Time
	Size         int64
}

// NewVersioned wraps a handler. now dates the delete markers.
func NewVersioned(inner http.Handler, now func() time.Time) *Versioned {
	return &Versioned{inner: inner, now: now, markers: map[string][]listedVersion{}}
}

// Deleted returns the sorted keys of a bucket that have a delete marker.
func (v *Versioned) Deleted(bucket string) []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	var keys []string
	for _, path := range slices.Sorted(maps.Keys(v.markers)) {
		if key, ok := strings.CutPrefix(path, "/"+bucket+"/"); ok {
			keys = append(keys, key)
		}
	}
	return keys
}

// Expire removes the version of a key for good, as a lifecycle rule does. Its delete markers stay.
func (v *Versioned) Expire(bucket, key string) {
	v.call(http.MethodDelete, "/"+bucket+"/"+key, nil)
}

// ServeHTTP implements http.Handler.
func (v *Versioned) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	bucket, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	switch {
	case key != "":
		v.serveObject(w, r, bucket, key)
	case r.Method == http.MethodGet && query.Has("versioning"):
		_, _ = io.WriteString(w, "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
	case r.Method == http.MethodGet && query.Has("versions"):
		v.listVersions(w, bucket, query)
	case r.Method == http.MethodGet && query.Has("list-type"):
		v.listObjects(w, bucket, query)
	case r.Method == http.MethodPost && query.Has("delete"):
		v.deleteObjects(w, r, bucket)
	default:
		v.inner.ServeHTTP(w, r)
	}
}

func (v *Versioned) serveObject(w http.ResponseWriter, r *http.Request, bucket, key string) {
	query := r.URL.Query()
	version := query.Get("versionId")
	reads := r.Method == http.MethodGet || r.Method == http.MethodHead
	switch {
	case query.Has("uploadId") && r.Method != http.MethodPost, query.Has("uploads"):
		// Only the completion of a multipart upload concerns the object.
	case r.Method == http.MethodDelete:
		v.delete(bucket, key, version)
		w.WriteHeader(http.StatusNoContent)
		return
	case reads && version == objectVersion:
		query.Del("versionId")
		r = r.Clone(r.Context())
		r.URL.RawQuery = query.Encode()
	case reads && (version != "" || v.isDeleted(bucket, key)):
		w.WriteHeader(http.StatusNotFound)
		if r.Method == http.MethodGet {
			_, _ = io.WriteString(w, "<Error><Code>NoSuchKey</Code></Error>")
		}
		return
	case !reads && v.isDeleted(bucket, key):
		v.Expire(bucket, key)
		v.mu.Lock()
		delete(v.markers, r.URL.Path)
		v.mu.Unlock()
	}
	v.inner.ServeHTTP(w, r)
}

func (v *Versioned) isDeleted(bucket, key string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return len(v.markers["/"+bucket+"/"+key]) > 0
}

// delete adds a delete marker, or removes the given version or marker.
func (v *Versioned) delete(bucket, key, version string) {
	if version == objectVersion {
		v.Expire(bucket, key)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	path := "/" + bucket + "/" + key
	if version == "" {
		v.lastID++
		marker := listedVersion{XMLName: xml.Name{Local: "DeleteMarker"}, Key: key, VersionID: "marker" + strconv.Itoa(v.lastID), LastModified: v.now().UTC()}
		v.markers[path] = slices.Insert(v.markers[path], 0, marker)
		return
	}
	v.markers[path] = slices.DeleteFunc(v.markers[path], func(m listedVersion) bool { return m.VersionID == version })
	if len(v.markers[path]) == 0 {
		delete(v.markers, path)
	}
}

func (v *Versioned) deleteObjects(w http.ResponseWriter, r *http.Request, bucket string) {
	var in struct{ Object []listedVersion }
	if err := xml.NewDecoder(r.Body).Decode(&in); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	for _, o := range in.Object {
		v.delete(bucket, o.Key, o.VersionID)
	}
	_, _ = io.WriteString(w, "<DeleteResult></DeleteResult>")
}

var listedObject = regexp.MustCompile(`(?s)<Contents>.*?<Key>(.*?)</Key>.*?</Contents>`)

// listObjects omits the deleted objects from a page. As in S3, that can leave it empty.
func (v *Versioned) listObjects(w http.ResponseWriter, bucket string, query url.Values) {
	page := v.call(http.MethodGet, "/"+bucket, query)
	w.WriteHeader(page.Code)
	_, _ = io.WriteString(w, listedObject.ReplaceAllStringFunc(page.Body.String(), func(entry string) string {
		if v.isDeleted(bucket, listedObject.FindStringSubmatch(entry)[1]) {
			return ""
		}
		return entry
	}))
}

func (v *Versioned) listVersions(w http.ResponseWriter, bucket string, query url.Values) {
	versions, err := v.versions(bucket, query.Get("prefix"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	afterKey, afterVersion := query.Get("key-marker"), query.Get("version-id-marker")
	if i := slices.IndexFunc(versions, func(e listedVersion) bool { return e.Key == afterKey && e.VersionID == afterVersion }); i >= 0 {
		versions = versions[i+1:]
	} else {
		versions = slices.DeleteFunc(versions, func(e listedVersion) bool { return e.Key <= afterKey })
	}
	page := struct {
		XMLName             xml.Name `xml:"ListVersionsResult"`
		IsTruncated         bool
		NextKeyMarker       string `xml:",omitempty"`
		NextVersionIDMarker string `xml:"NextVersionIdMarker,omitempty"`
		Entries             []listedVersion
	}{Entries: versions}
	if limit, _ := strconv.Atoi(cmp.Or(query.Get("max-keys"), "1000")); limit > 0 && len(versions) > limit {
		last := versions[limit-1]
		page.Entries = versions[:limit]
		page.IsTruncated = true
		page.NextKeyMarker, page.NextVersionIDMarker = last.Key, last.VersionID
	}
	_ = xml.NewEncoder(w).Encode(page)
}

// versions returns the versions and delete markers below prefix, in key order, and the newest first for each key.
func (v *Versioned) versions(bucket, prefix string) ([]listedVersion, error) {
	var versions []listedVersion
	v.mu.Lock()
	for path, markers := range v.markers {
		if strings.HasPrefix(path, "/"+bucket+"/"+prefix) {
			versions = append(versions, markers...)
		}
	}
	v.mu.Unlock()
	query := url.Values{"list-type": {"2"}, "prefix": {prefix}}
	for more := true; more; {
		var page struct {
			Contents              []listedVersion
			IsTruncated           bool
			NextContinuationToken string
		}
		if err := xml.NewDecoder(v.call(http.MethodGet, "/"+bucket, query).Body).Decode(&page); err != nil {
			return nil, err
		}
		for _, o := range page.Contents {
			o.XMLName = xml.Name{Local: "Version"}
			o.VersionID = objectVersion
			versions = append(versions, o)
		}
		query.Set("continuation-token", page.NextContinuationToken)
		more = page.IsTruncated
	}
	slices.SortStableFunc(versions, func(a, b listedVersion) int { return strings.Compare(a.Key, b.Key) })
	for i := range versions {
		versions[i].IsLatest = i == 0 || versions[i-1].Key != versions[i].Key
	}
	return versions, nil
}

// call sends a request to the inner handler.
func (v *Versioned) call(method, path string, query url.Values) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	v.inner.ServeHTTP(response, &http.Request{
		Method: method, URL: &url.URL{Path: path, RawQuery: query.Encode()}, Header: http.Header{}, Body: http.NoBody,
	})
	return response
}
