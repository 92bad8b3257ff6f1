// Runs the queries of its standard input, one a line, and prints the rows of each as a line of JSON.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

const { DuckDBInstance } = createRequire(process.argv[2])('@duckdb/node-api');
const connection = await (await DuckDBInstance.create()).connect();
for await (const query of createInterface({ input: process.stdin })) {
  const result = await connection.runAndReadAll(query);
  console.log(JSON.stringify(result.getRowsJson()));
}
