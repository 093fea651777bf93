// The native program serves its own version of this file.
export const isNative = false;
