// Prints as JSON which resources railway.ts describes, without a login: what `railway config plan` would compare with the platform.

// The SDK recognizes the CLI by these arguments of its Node.js process, and then checks the version of the program `$_`.
if (process.argv.includes("--as-cli")) {
  const source = "const partial = mod.partial; process.stdout.write(JSON.stringify({ partial, project: graph }))";
  process.execArgv.push("--experimental-strip-types", "--input-type=module", "-e", source);
}
const { createRailwayContext } = await import("railway/iac");
const { default: program, partial = null } = await import("./railway.ts");
console.log(JSON.stringify({ partial, ...(await program(createRailwayContext({ environment: "production" }))) }, null, 2));
