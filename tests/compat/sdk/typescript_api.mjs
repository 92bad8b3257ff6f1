// Prints the public API of the TypeScript SDK, one fact per line, so that a compatible change only adds lines.
//
// Usage: node typescript_api.mjs SOURCE_DIRECTORY FOLDER_OF_TOOLS_CLIENTS
import { createRequire } from "node:module";
import { resolve } from "node:path";

const [source, tools] = process.argv.slice(2).map((path) => resolve(path));
const ts = createRequire(import.meta.url)(`${tools}/typegen/node_modules/typescript`);

const program = ts.createProgram([`${source}/index.ts`], {
  strict: true,
  target: ts.ScriptTarget.ES2024,
  module: ts.ModuleKind.NodeNext,
  lib: ["lib.es2024.d.ts"],
  typeRoots: [`${tools}/typescript/node_modules/@types`],
  types: ["node"],
});
const checker = program.getTypeChecker();
const inSDK = (node) => node.getSourceFile().fileName.startsWith(source);
const format = ts.TypeFormatFlags.NoTruncation | ts.TypeFormatFlags.InTypeAlias;
// The type of a JSON body is an optional type argument, so it is left out.
const typeName = (type) => checker.typeToString(type, undefined, format).replace(/\b(Message|Producer|Consumer)<(T|unknown)>/g, "$1");
const lines = [];

function describeFunction(name, symbol) {
  for (const signature of checker.getTypeOfSymbol(symbol).getCallSignatures()) describeSignature(name, signature);
}

/** Names a type and, for a generator, the generators of its items' base types: a function may return a subtype. */
function supertypes(type) {
  const names = [typeName(type)];
  if (type.symbol?.name !== "AsyncGenerator") return names;
  const [item, ...others] = checker.getTypeArguments(type);
  const declared = item.target ?? item;
  for (const base of declared.isClassOrInterface() ? checker.getBaseTypes(declared) : []) {
    names.push(`AsyncGenerator<${[base, ...others].map(typeName).join(", ")}>`);
  }
  return names;
}

function describeSignature(name, signature) {
  const { parameters } = signature.declaration ?? { parameters: [] };
  lines.push(`${name}: requires ${parameters.filter((p) => !checker.isOptionalParameter(p)).length} arguments`);
  for (const returned of supertypes(signature.getReturnType())) lines.push(`${name}: returns ${returned}`);
  for (const [i, parameter] of signature.parameters.entries()) describeValue(`${name}(argument ${i})`, parameter, true);
}

/** Lists the members of the SDK's plain object types, so that such a type may gain a name or an optional member. */
function describeValue(name, symbol, isInput) {
  const type = checker.getNonNullableType(checker.getTypeOfSymbol(symbol));
  const isPlainObject = !type.isClass() && type.symbol?.declarations?.some(inSDK) && type.getProperties().length > 0;
  if (isPlainObject) describeMembers(name, type, isInput);
  else lines.push(`${name}: ${typeName(type)}`);
}

function describeMembers(name, type, isInput) {
  const required = [];
  for (const member of type.getProperties().filter((m) => !/^(#|__@)/.test(m.name) && m.declarations.some(inSDK))) {
    if (member.flags & ts.SymbolFlags.Method) {
      describeFunction(`${name}.${member.name}`, member);
      continue;
    }
    const optional = member.flags & ts.SymbolFlags.Optional;
    if (!optional) required.push(member.name);
    describeValue(`${name}.${member.name}${optional ? "?" : ""}`, member, isInput);
  }
  // Callers build an input themselves, so a new required member would break them.
  if (isInput) lines.push(`${name}: requires {${required.toSorted().join(", ")}}`);
}

const index = checker.getSymbolAtLocation(program.getSourceFile(`${source}/index.ts`));
for (const exported of checker.getExportsOfModule(index)) {
  const { name, flags } = exported;
  const symbol = flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
  if (symbol.flags & ts.SymbolFlags.Function) {
    describeFunction(name, symbol);
    continue;
  }
  const type = checker.getDeclaredTypeOfSymbol(symbol);
  if (symbol.flags & ts.SymbolFlags.Class) {
    for (const base of checker.getBaseTypes(type)) lines.push(`${name}: extends ${typeName(base)}`);
    const constructors = checker.getTypeOfSymbol(symbol).getConstructSignatures();
    for (const signature of constructors) describeSignature(`new ${name}`, signature);
  }
  if (type.isUnion()) lines.push(...type.types.map((member) => `${name}: may be ${typeName(member)}`));
  else describeMembers(name, type, false);
}
console.log(lines.join("\n"));
