// Runs the TypeScript of the manual, for the tests of both packages.
const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { join } = require('node:path');
const ts = require('typescript');

/** Returns the TypeScript blocks of a page. */
function snippetsOf(page) {
  return [...readFileSync(page, 'utf8').matchAll(/^```ts\n(.*?)^```/gms)].map((match) => match[1]);
}

/** Checks the types of a module, and runs it. `given` has the type and the value of each variable that the page assumes. */
function run(source, given) {
  const declarations = Object.entries(given).map(([name, [type]]) => `declare const ${name}: import('aws-cdk-lib').${type};\n`);
  const values = Object.values(given).map(([, value]) => value);
  new Function('require', 'exports', ...Object.keys(given), compile(source + declarations.join('')))(require, {}, ...values);
}

function compile(source) {
  const file = join(__dirname, 'snippet.ts');
  const options = { strict: true, skipLibCheck: true, module: ts.ModuleKind.NodeNext, target: ts.ScriptTarget.ES2025, types: [] };
  const host = ts.createCompilerHost(options);
  let output;
  host.readFile = (name) => (name === file ? source : ts.sys.readFile(name));
  host.writeFile = (_, text) => (output = text);
  const program = ts.createProgram([file], options, host);
  assert.equal(ts.formatDiagnostics(ts.getPreEmitDiagnostics(program), host), '');
  program.emit();
  return output;
}

module.exports = { run, snippetsOf };
