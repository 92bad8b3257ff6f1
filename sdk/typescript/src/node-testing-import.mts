// The entry point of spillway-mq/testing for `import` in Node.js. Like node-import.mts, it re-exports the CommonJS build.
export * from "./node-testing-require.js";
