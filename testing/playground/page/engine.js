// Passes requests to the simulator, which is either the native program or a WebAssembly module.

import { isNative } from "./backend.js";

/** The compiled WebAssembly module, and its instance. The first request creates both. */
let module;
let instance;

/** The failure of a request that the simulator has not answered. The request may be valid. */
export class NoResponse extends Error {}

/** Returns the response to a request. It has the field `error` or `panic` if the request failed. */
export async function call(request) {
  try {
    return isNative ? await callProgram(request) : await callModule(request);
  } catch (error) {
    const advice = isNative ? "Is 'cargo playground' still running?" : "Reload the page.";
    throw new NoResponse(`The simulator does not respond (${error.message}). ${advice}`);
  }
}

async function callProgram(request) {
  const response = await fetch("call", { method: "POST", body: request });
  return response.json();
}

/** Calls the module. One buffer holds the request, and then the response (`program/wasm.rs`). */
async function callModule(request) {
  module ??= await compileModule();
  instance ??= await WebAssembly.instantiate(module);
  const { exports } = instance;

  const encoded = new TextEncoder().encode(request);
  resizeBuffer(exports, encoded.length).set(encoded);

  try {
    exports.engine_call();
  } catch {
    // After a panic, the buffer has its description, but the instance is unusable.
    instance = undefined;
  }

  const response = resizeBuffer(exports, exports.buffer_length());
  return JSON.parse(new TextDecoder().decode(response));
}

async function compileModule() {
  const response = await fetch("engine.wasm");
  return WebAssembly.compile(await response.arrayBuffer());
}

/** Sets the length of the module's buffer, and returns its bytes. */
function resizeBuffer(exports, length) {
  // A resize may replace the memory's buffer, so it must come first.
  const signedAddress = exports.buffer_resize(length);

  // JavaScript receives a 32-bit result as a signed number.
  const address = signedAddress >>> 0;
  return new Uint8Array(exports.memory.buffer, address, length);
}
