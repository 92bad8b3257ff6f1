package blob

import (
	"mime"
	"regexp"
	"strings"
	"unicode"
)

const (
	// UnknownType is the content type of arbitrary bytes.
	UnknownType = "application/octet-stream"
	// MaxContentTypeBytes bounds the content type of an upload, with its parameters.
	MaxContentTypeBytes = 255
)

// passiveTypes matches audio, video and raster images. It has no "+", because a browser may treat any type that ends
// in "+xml" as a document, and run its scripts.
var passiveTypes = regexp.MustCompile(
	`^((audio|video)/[a-z0-9][a-z0-9.-]{0,126}|image/(apng|avif|bmp|gif|heic|heif|jp2|jpeg|jxl|png|tiff|webp))$`)

// ServedType returns the Content-Type with which a URL serves a body of the given type. Uploaders choose the type, so
// only types that cannot run in a browser are passed on, without their parameters.
func ServedType(contentType string) string {
	if name := mediaType(contentType); passiveTypes.MatchString(name) {
		return name
	}
	return UnknownType
}

// DeclaredType returns the Content-Type of an upload if it says something about the body, and "" otherwise. curl, HTTP
// libraries and object stores supply a default when the uploader gave none.
func DeclaredType(contentType string) string {
	switch mediaType(contentType) {
	case UnknownType, "binary/octet-stream", "application/x-www-form-urlencoded":
		return ""
	}
	if !IsContentType(contentType) {
		return ""
	}
	return contentType
}

// IsContentType reports whether text is a media type with optional parameters, in printable ASCII and of at most
// MaxContentTypeBytes.
func IsContentType(text string) bool {
	unprintable := func(r rune) bool { return r < ' ' || r >= unicode.MaxASCII }
	return len(text) <= MaxContentTypeBytes && !strings.ContainsFunc(text, unprintable) && strings.Contains(mediaType(text), "/")
}

// mediaType returns the type and subtype in lower case, or "" if they are malformed. It ignores malformed parameters.
func mediaType(contentType string) string {
	name, _, _ := mime.ParseMediaType(contentType)
	return name
}
