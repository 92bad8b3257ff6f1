package main

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/getkin/kin-openapi/openapi3"
)

// errorCode matches a value of the schema ErrorCode. Its status and meaning are in a comment, which the parser drops.
var errorCode = regexp.MustCompile(`(?m)^ +- (\w+) # (\d{3}[^:\n]*): (.*)$`)

// apiPages returns the reference of the HTTP API: an overview, a page for each tag, the error codes and the schemas.
func apiPages(source []byte) (*site, error) {
	api, err := openapi3.NewLoader().LoadFromData(source)
	if err != nil {
		return nil, err
	}
	byTag := make(map[string]*document)
	for _, tag := range api.Tags {
		byTag[tag.Name] = new(document)
		byTag[tag.Name].add("# HTTP API: "+tag.Name, prose(tag.Description))
	}
	for _, route := range sortedKeys(api.Paths.Map()) {
		item := api.Paths.Value(route)
		for _, method := range sortedKeys(item.Operations()) {
			operation := item.GetOperation(method)
			if len(operation.Tags) == 0 || byTag[operation.Tags[0]] == nil {
				return nil, fmt.Errorf("%s %s needs one of the document's tags", method, route)
			}
			byTag[operation.Tags[0]].addOperation(method+" "+route, item.Parameters, operation)
		}
	}

	section := &entry{title: "HTTP API"}
	s := &site{files: map[string]string{"api/openapi.yaml": string(source)}, navigation: []*entry{section}}
	add := func(title, name string, d *document) {
		target := "api/" + name + ".md"
		s.files[target] = d.String()
		section.children = append(section.children, &entry{title: title, target: target})
	}
	add("Overview", "index", apiOverview(api))
	for _, tag := range api.Tags {
		add(capitalize(tag.Name), tag.Name, byTag[tag.Name])
	}
	add("Error codes", "errors", errorCodes(string(source)))
	add("Schemas", "schemas", schemaPage(api.Components.Schemas))
	return s, nil
}

func apiOverview(api *openapi3.T) *document {
	d := &document{"# HTTP API", "These pages are generated from [the OpenAPI document](openapi.yaml), which a server also has at `/v1/openapi.yaml`."}
	var schemes [][]string
	for _, name := range sortedKeys(api.Components.SecuritySchemes) {
		scheme := api.Components.SecuritySchemes[name].Value
		schemes = append(schemes, []string{code("Authorization: " + capitalize(scheme.Scheme) + " …"), prose(scheme.Description)})
	}
	for _, server := range api.Servers {
		d.add("Default address: " + code(server.URL))
	}
	d.add("## Conventions", prose(api.Info.Description), "## Authentication", table(schemes, "Header", "Description"))
	return d
}

func errorCodes(source string) *document {
	var rows [][]string
	for _, row := range errorCode.FindAllStringSubmatch(source, -1) {
		rows = append(rows, []string{code(row[1]), row[2], prose(row[3])})
	}
	return &document{"# Error codes", table(rows, "Code", "HTTP status", "Meaning")}
}

func (d *document) addOperation(request string, shared openapi3.Parameters, operation *openapi3.Operation) {
	title, rest, _ := strings.Cut(operation.Summary, ". ")
	d.add("## "+prose(strings.TrimSuffix(title, ".")), codeBlock("text", request), prose(rest), prose(operation.Description))
	d.add("Operation ID: " + code(operation.OperationID))

	var rows [][]string
	for _, ref := range slices.Concat(shared, operation.Parameters) {
		p := ref.Value
		description := describe(p.Description, p.Schema, p.Required)
		if p.Example != nil {
			description += " Example: " + literal(p.Example) + "."
		}
		rows = append(rows, []string{code(p.Name), p.In, typeOf(p.Schema), description})
	}
	d.add(table(rows, "Parameter", "In", "Type", "Description"))

	if body := operation.RequestBody; body != nil {
		d.add("Request body: "+contentOf(body.Value.Content), prose(body.Value.Description))
		if media := body.Value.Content["application/json"]; media != nil && media.Schema != nil {
			d.addExamples(media.Schema.Value)
		}
	}

	rows = nil
	headers := make(openapi3.Headers)
	for _, status := range sortedKeys(operation.Responses.Map()) {
		response := operation.Responses.Value(status).Value
		if status == "default" {
			rows = append(rows, []string{"other", contentOf(response.Content), "See the [error codes](errors.md)."})
			continue
		}
		rows = append(rows, []string{status, contentOf(response.Content), prose(*cmp.Or(response.Description, new(string)))})
		maps.Copy(headers, response.Headers)
	}
	d.add(table(rows, "Status", "Body", "Description"))

	rows = nil
	delete(headers, "X-Request-Id") // every response has it, as the overview says
	for _, name := range sortedKeys(headers) {
		rows = append(rows, []string{code(name), prose(headers[name].Value.Description)})
	}
	d.add(table(rows, "Response header", "Description"))
}

func contentOf(content openapi3.Content) string {
	var forms []string
	for _, mediaType := range sortedKeys(content) {
		forms = append(forms, typeOf(content[mediaType].Schema)+" as "+code(mediaType))
	}
	return strings.Join(forms, ", or ")
}

func capitalize(word string) string { return strings.ToUpper(word[:1]) + word[1:] }

func sortedKeys[M ~map[string]V, V any](m M) []string { return slices.Sorted(maps.Keys(m)) }
