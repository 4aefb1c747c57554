/* Keeps code that an agent at rest does not run apart from the code that it runs.

   Linux maps 64 KiB of a program around each page that is used. Where both kinds are mixed, both count as resident memory.
   The patterns match the mangled names of functions, and the first match counts. A wrong one only costs memory. */
SECTIONS {
  .text.rare : {
    /* Exceptions from what follows: these run at each start. */
    *(.text.*augment_* .text.*value_parser* .text.*ValueEnum* .text.*drop_in_place*clap* .text.*Experiment4name*)
    *(.text.*drop_in_place*tidings..c* .text.*cassandra..Cluster* .text.*consul4Door* .text.*GracefulShutdown* .text.*http17Builder*)

    /* Other commands than `agent`. */
    *(.text.*tidings_lab* .text.*tidings_world* .text.*tidings_sim* .text.*tidings3sim* .text.*plotters* .text.*indicatif*)
    *(.text.*demo* .text.*doctor* .text.*tidings4find* .text.*tidings7insight* .text.*tidings4wait*)
    *(.text.*clap_complete* .text.*clap_mangen* .text.*comfy_table* .text.*ureq*)

    /* Generic code of which there are many large copies, for large collections. */
    *(.text.*quicksort* .text.*heapsort* .text.*ipnsort* .text.*drift* .text.*pivot* .text.*small_sort* .text.*sort?_stable*)
    *(.text.*BalancingContext* .text.*btree*split* .text.*btree3fix* .text.*insert_recursing* .text.*btree*DropGuard*)

    /* What has to be configured. */
    *(.text.*cassandra*)
    *(.text.*consul*)
    *(.text.*rustls* .text.*webpki* .text.*untrusted*)
    *(.text.*tidings_encryption* .text.*aws_lc_rs*)
    *(.text.*domain* .text.*tidings3dns*)
    *(.text.*toml* .text.*serde*private*)
    *libtidings_world*:*(.text.*)

    /* What clients ask for. */
    *(.text.*schemars* .text.*openapi*)
    *(.text.*Visitor* .text.*deserialize_*)
    *(.text.*Handler*call*)
    *(.text.*hyper* .text.*http6header* .text.*futures_util* .text.*into_response*)
  }
} INSERT AFTER .text;
