package rest

// NewHandler creates a handler on the services in Deps.
var NewHandler = newHandler
