import{D as n}from"./chunk-GHZPELIR.js";function r({children:o}){return n("span",{class:"row-actions",children:o})}export{r as a};
