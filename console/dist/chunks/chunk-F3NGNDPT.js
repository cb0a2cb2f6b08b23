import{y as n}from"./chunk-C76BGNPG.js";function r({children:o}){return n("span",{class:"row-actions",children:o})}export{r as a};
