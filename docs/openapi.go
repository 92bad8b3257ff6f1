// Package docs embeds the OpenAPI document, so that the server can serve it.
package docs

import _ "embed"

// OpenAPI is docs/openapi.yaml: the HTTP API in OpenAPI 3.1. Callers must not modify it.
//
//go:embed openapi.yaml
var OpenAPI []byte
