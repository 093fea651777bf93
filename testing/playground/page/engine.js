// Passes requests to the simulator, which is either the native program or a WebAssembly module.

import { isNative } from "./backend.js";

let module;
let instance;

async function callModule(request) {
  module ??= await WebAssembly.compile(await (await fetch("engine.wasm")).arrayBuffer());
  instance ??= await WebAssembly.instantiate(module);
  const { memory, buffer_resize: resize, buffer_length: length, engine_call: run } = instance.exports;
  const buffer = (bytes) => {
    // A resize may replace the memory's buffer, so it must come first.
    const address = resize(bytes) >>> 0;
    return new Uint8Array(memory.buffer, address, bytes);
  };
  const encoded = new TextEncoder().encode(request);
  buffer(encoded.length).set(encoded);
  try {
    run();
  } catch {
    // After a panic, the buffer has its description, but the instance is unusable.
    instance = undefined;
  }
  return JSON.parse(new TextDecoder().decode(buffer(length())));
}

async function callProgram(request) {
  const response = await fetch("call", { method: "POST", body: request });
  return response.json();
}

/** Returns the response to a request. It has the field `error` or `panic` if the request failed. */
export async function call(request) {
  try {
    return await (isNative ? callProgram : callModule)(request);
  } catch (error) {
    const advice = isNative ? "Is 'cargo playground' still running?" : "Reload the page.";
    return { error: `The simulator does not respond (${error.message}). ${advice}` };
  }
}
