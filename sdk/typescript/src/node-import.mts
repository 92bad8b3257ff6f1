// The entry point for `import` in Node.js. It re-exports the CommonJS build, so that a program that both imports and requires the
// package has one copy of each class, and `instanceof` works.
export * from "./node-require.js";
